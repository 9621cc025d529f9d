//! `coordinators`: lists, adds and removes coordinators. The leader makes the changes, see
//! `vp_cluster::coordinators::membership`.

use vp_proto::v1::{ChangeCoordinatorsRequest, NewCoordinator};

use super::mutations::print_accepted;
use crate::arguments::CoordinatorsCommand;
use crate::cluster::{Api, Cluster, request_id};
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, model};

pub async fn coordinators(
    cluster: &Cluster,
    screen: &Screen,
    command: CoordinatorsCommand,
) -> Exit {
    let (add, remove) = match command {
        CoordinatorsCommand::List => {
            let list = model::Status::from(cluster.status().await?).coordinators;
            return view::show(screen, &list, &view::status::coordinators(&list, screen));
        }
        CoordinatorsCommand::Add { wanted } => {
            (wanted.iter().map(|text| parse(text)).collect::<Result<_, _>>()?, Vec::new())
        }
        CoordinatorsCommand::Remove { ids } => (Vec::new(), ids),
    };
    let request = ChangeCoordinatorsRequest { add, remove, request_id: request_id() };
    let accepted = cluster.at_leader("coordinators", Api::change_coordinators, request).await?;
    print_accepted(screen, "coordinators", "coordinators", accepted)
}

fn parse(text: &str) -> Result<NewCoordinator, Failure> {
    let wrong = || {
        Failure::Usage(format!(
            "{text:?} is not a coordinator: expected ID=ADDRESS,ZONE,GROUP, \
             for example 4=10.0.1.14,us-east-1a,dev-coordinator-4"
        ))
    };
    let (id, rest) = text.split_once('=').ok_or_else(wrong)?;
    let [address, zone, group] = rest.split(',').collect::<Vec<_>>()[..] else {
        return Err(wrong());
    };
    if [address, zone, group].contains(&"") {
        return Err(wrong());
    }
    let id = id.parse().map_err(|_| wrong())?;
    Ok(NewCoordinator { id, address: address.into(), zone: zone.into(), group: group.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_is_number_address_zone_and_group() {
        let wanted = parse("4=10.0.1.14,us-east-1a,dev-coordinator-4").expect("a coordinator");
        assert_eq!(
            (wanted.id, wanted.address.as_str(), wanted.group.as_str()),
            (4, "10.0.1.14", "dev-coordinator-4")
        );
        for wrong in ["4", "x=a,b,c", "4=a,b", "4=a,b,c,d", "4=a,,c"] {
            assert_eq!(parse(wrong).expect_err(wrong).exit_code(), 64, "{wrong}");
        }
    }
}
