//! `repair` pauses and resumes all voluntary disruption.

use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_proto::v1::{PauseRepairsRequest, ResumeRepairsRequest};

use super::mutations::print_accepted;
use crate::arguments::RepairCommand;
use crate::failure::Exit;
use crate::terminal::Screen;

pub async fn run(cluster: &Cluster, screen: &Screen, command: RepairCommand) -> Exit {
    let request_id = new_request_id();
    match command {
        RepairCommand::Pause { duration } => {
            let request = PauseRepairsRequest { seconds: duration.as_secs(), request_id };
            let accepted =
                cluster.call_leader("repair pause", Client::pause_repairs, request).await?;
            print_accepted(screen, "repair pause", "cluster", accepted)
        }
        RepairCommand::Resume => {
            let request = ResumeRepairsRequest { request_id };
            let accepted =
                cluster.call_leader("repair resume", Client::resume_repairs, request).await?;
            print_accepted(screen, "repair resume", "cluster", accepted)
        }
    }
}
