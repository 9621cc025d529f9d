//! `volumes` lists and deletes the volumes that slots have left behind.

use std::time::{Duration, Instant};

use vp_common::clock::moment;
use vp_deploy::cluster::{Client, Cluster};
use vp_proto::v1::{DeleteVolumeRequest, KeptVolume, ListVolumesRequest};

use crate::arguments::VolumesCommand;
use crate::failure::{Exit, Failure};
use crate::terminal::{Screen, confirm};
use crate::view::{self, table::Table};

const DETACH_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the kept volumes, or deletes some. If one of those is in use, it deletes none.
pub async fn run(cluster: &Cluster, screen: &Screen, command: VolumesCommand) -> Exit {
    let listed =
        cluster.call_leader("volumes list", Client::list_volumes, ListVolumesRequest {}).await?;
    let mut volumes = listed.volumes;
    let VolumesCommand::Delete { ids, yes } = command else {
        return view::show(screen, &volumes, &render(&volumes, screen));
    };

    for id in &ids {
        check_unused(&volumes, id)?;
    }
    volumes.retain(|kept| ids.contains(&kept.volume));
    let names: Vec<_> =
        volumes.iter().map(|kept| format!("{} of {}", kept.volume, kept.slot)).collect();
    let names = names.join(", ");
    if !yes {
        confirm(screen, &format!("This deletes {names} for good."), "yes").await?;
    }

    for kept in &volumes {
        delete(cluster, &kept.volume).await?;
    }
    view::show(screen, &volumes, &format!("deleted {names}\n"))
}

fn check_unused(volumes: &[KeptVolume], id: &str) -> Result<(), Failure> {
    let Some(kept) = volumes.iter().find(|kept| kept.volume == id) else {
        return Err(Failure::missing("kept volume", id, "vpctl volumes list"));
    };
    match &kept.in_use {
        Some(reason) => Err(Failure::Refused(format!("{id} is not deleted: {reason}"))),
        None => Ok(()),
    }
}

async fn delete(cluster: &Cluster, id: &str) -> Result<(), Failure> {
    let started = Instant::now();
    while started.elapsed() < DETACH_TIMEOUT {
        let request = DeleteVolumeRequest { volume_id: id.to_owned() };
        if cluster.call_leader("volumes delete", Client::delete_volume, request).await?.done {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::with_advice(
        format!("{id} is still being detached"),
        "unmount it if you have mounted it, and run this command again",
    ))
}

fn render(volumes: &[KeptVolume], screen: &Screen) -> String {
    if volumes.is_empty() {
        return "no slot has left a volume behind\n".to_owned();
    }
    Table::new(volumes)
        .column("VOLUME", |kept| &kept.volume)
        .column("SLOT", |kept| &kept.slot)
        .column("ZONE", |kept| &kept.zone)
        .column("SIZE", |kept| format!("{} GiB", kept.size_gib))
        .column("CREATED", |kept| moment(kept.created_unix_ms)[.."YYYY-MM-DD".len()].to_owned())
        .optional("IN USE", |kept| kept.in_use.as_deref())
        .render(screen)
}
