//! Chooses what this node checks: its root disk, its volumes, S3 and Kafka.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use vp_common::checks::{KAFKA, ROOT_DISK, S3, Target};

use crate::catalogue::Catalogue;
use crate::settings::Settings;
use crate::translate::Wanted;

/// Returns the targets by the names of their checks.
pub fn list_targets(
    settings: &Settings,
    catalogue: &Catalogue,
    wanted: &Wanted,
) -> BTreeMap<String, Target> {
    let s3_url = Some(settings.aws.s3_endpoint_url.as_str()).filter(|url| !url.is_empty());
    let mut targets = BTreeMap::from([
        (ROOT_DISK.to_owned(), Target::Disk(settings.layout.agent())),
        (S3.to_owned(), Target::for_s3(&settings.region, s3_url)),
        (KAFKA.to_owned(), Target::AnyOf(list_other_brokers(settings, catalogue, wanted))),
    ]);

    for volume in wanted.assignments.values().filter_map(|assignment| assignment.volume.as_ref()) {
        targets.insert(volume.clone(), Target::Disk(settings.layout.volume(volume)));
    }
    targets
}

/// Leaves out this node's own broker, because reaching that says nothing about the network.
fn list_other_brokers(
    settings: &Settings,
    catalogue: &Catalogue,
    wanted: &Wanted,
) -> Vec<SocketAddr> {
    let port = catalogue.get("kafka").and_then(|role| role.ports.get("broker"));
    let (Some(&port), Some(brokers)) = (port, wanted.members.get("kafka")) else {
        return Vec::new();
    };

    let addresses = brokers.iter().filter_map(|broker| broker.address.parse::<IpAddr>().ok());
    let others = addresses.filter(|address| *address != settings.node.address);
    others.map(|address| SocketAddr::new(address, port)).collect()
}
