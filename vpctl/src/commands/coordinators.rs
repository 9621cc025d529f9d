//! `coordinators` lists, adds and removes coordinators. The leader makes the changes, see
//! `vp_cluster::coordinators::membership`.

use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_proto::v1::{ChangeCoordinatorsRequest, NewCoordinator};

use super::mutations::print_accepted;
use crate::arguments::CoordinatorsCommand;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, model};

pub async fn run(cluster: &Cluster, screen: &Screen, command: CoordinatorsCommand) -> Exit {
    let mut request =
        ChangeCoordinatorsRequest { request_id: new_request_id(), ..Default::default() };
    match command {
        CoordinatorsCommand::List => return list(cluster, screen).await,
        CoordinatorsCommand::Add { members } => {
            request.add = members.iter().map(|text| parse(text)).collect::<Result<_, _>>()?;
        }
        CoordinatorsCommand::Remove { ids } => request.remove = ids,
    }

    let accepted =
        cluster.call_leader("coordinators", Client::change_coordinators, request).await?;
    print_accepted(screen, "coordinators", "coordinators", accepted)
}

async fn list(cluster: &Cluster, screen: &Screen) -> Exit {
    let coordinators = model::Status::from(cluster.status().await?).coordinators;
    view::show(screen, &coordinators, &view::status::render_coordinators(&coordinators, screen))
}

fn parse(text: &str) -> Result<NewCoordinator, Failure> {
    let usage_error = || {
        Failure::Usage(format!(
            "{text:?} is not a coordinator: expected ID=ADDRESS,ZONE,GROUP, \
             for example 4=10.0.1.14,us-east-1a,dev-coordinator-4"
        ))
    };

    let (id, rest) = text.split_once('=').ok_or_else(usage_error)?;
    let [address, zone, group] = rest.split(',').collect::<Vec<_>>()[..] else {
        return Err(usage_error());
    };
    if [address, zone, group].contains(&"") {
        return Err(usage_error());
    }
    let id = id.parse().map_err(|_| usage_error())?;
    Ok(NewCoordinator { id, address: address.into(), zone: zone.into(), group: group.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_is_number_address_zone_and_group() {
        let coordinator = parse("4=10.0.1.14,us-east-1a,dev-coordinator-4").expect("a coordinator");
        assert_eq!(
            (coordinator.id, coordinator.address.as_str(), coordinator.group.as_str()),
            (4, "10.0.1.14", "dev-coordinator-4")
        );
        for wrong in ["4", "x=a,b,c", "4=a,b", "4=a,b,c,d", "4=a,,c"] {
            assert_eq!(parse(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }
}
