//! Creates the region's resources in the control API and S3: buckets, network, image, launch
//! templates, groups. Existing ones are reused.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use vp_cloud::Session;
use vp_cloud::autoscaling::{Groups, NewGroup};
use vp_cloud::ec2::Compute;
use vp_cloud::provision::LaunchTemplate;
use vp_cloud::s3::ObjectStore;
use vp_config::ports::COORDINATOR_PORT;
use vp_config::role::Group;
use vp_config::user_data::{self, AutoScalingGroup, Buckets, Coordinator, SpecFile, UserData};

use super::trust::Trust;
use super::{Network, Record, RegionError, UpOptions, ZONES, spec};

pub(super) struct Aws {
    compute: Compute,
    groups: Groups,
    pub objects: ObjectStore,
}

impl Aws {
    pub(super) async fn connect(record: &Record) -> Self {
        let session = Session::load(record.endpoints()).await;
        Self {
            compute: Compute::new(session.shared()),
            groups: Groups::new(session.shared()),
            objects: ObjectStore::new(&session),
        }
    }

    pub(super) async fn buckets(&self, record: &Record) -> anyhow::Result<bool> {
        let mut changed = false;
        let Buckets { uploads, results, cluster } = &record.buckets;
        for bucket in [cluster, results, uploads] {
            changed |= self.objects.create_bucket(bucket).await.context("making a bucket")?;
        }
        // Browsers upload to S3 and play videos from there, and its address may differ from the
        // page's.
        for bucket in [uploads, results] {
            let allowed = self.objects.allow_browsers(bucket).await;
            allowed.context("allowing browsers to use a bucket")?;
        }
        Ok(changed)
    }

    /// VPC and one subnet per zone. True if something was created.
    pub(super) async fn network(&self, record: &mut Record) -> anyhow::Result<bool> {
        let (name, network) = (record.name.clone(), record.addresses());
        let vpc = self.compute.ensure_vpc(&name, &network.to_string()).await;
        let vpc = vpc.context("making the VPC")?;
        let mut changed = note(&mut record.made, "vpc", vpc.clone());
        for (which, zone) in (1..).zip(ZONES) {
            let cidr = format!("{}/24", network.address(which, 0));
            let subnet =
                self.compute.ensure_subnet(&format!("{name}-{which}"), &vpc, zone, &cidr).await;
            let subnet = subnet.with_context(|| format!("making the subnet of {zone}"))?;
            changed |= note(&mut record.made, &format!("subnet-{which}"), subnet);
        }
        Ok(changed)
    }

    /// Registers the image; `image_files` of `up` creates its content.
    pub(super) async fn image(&self, record: &mut Record) -> anyhow::Result<bool> {
        let image = self
            .compute
            .ensure_image(&format!("vp-{}", record.name), "programs and roles of this clone")
            .await;
        Ok(note(&mut record.made, "image", image.context("registering the image")?))
    }

    /// One launch template for each group. Existing ones stay, because a resize changes them.
    pub(super) async fn templates(
        &self,
        record: &mut Record,
        options: &UpOptions,
        spec: &SpecFile,
        trust: &Trust,
    ) -> Result<bool, RegionError> {
        let image = record.made.get("image").cloned().unwrap_or_default();
        let key = options.state.join("identity/public.der");
        let key = std::fs::read(&key).with_context(|| key.display().to_string())?;
        let mut wanted = Vec::new();
        for one in node_groups(record) {
            let file = spec::group(spec, one.group);
            wanted.push((one.name, file.kind.unwrap_or_default(), file.spot, None));
        }
        for (which, name) in (1..).zip(&record.coordinator_groups) {
            let kind = spec::default_type(options, Group::Core);
            wanted.push((name.clone(), kind, false, Some(which)));
        }
        let mut changed = false;
        for (name, kind, spot, coordinator) in wanted {
            let user_data = user_data(record, spec, &key, trust, coordinator);
            let user_data = serde_saphyr::to_string(&user_data)
                .map_err(|error| RegionError::Spec(error.to_string()))?;
            let template = LaunchTemplate {
                name: name.clone(),
                image: image.clone(),
                kind,
                spot,
                user_data_base64: STANDARD.encode(user_data),
                tags: BTreeMap::from([
                    ("vp:cluster".to_owned(), record.name.clone()),
                    ("Name".to_owned(), name.clone()),
                ]),
            };
            let id = self.compute.ensure_launch_template(&template).await;
            let id = id.with_context(|| format!("making the launch template {name}"))?;
            changed |= note(&mut record.made, &format!("template-{name}"), id);
        }
        Ok(changed)
    }

    /// The groups, coordinators first. Existing ones stay, because the leader sets their size.
    pub(super) async fn groups(&self, record: &Record, spec: &SpecFile) -> anyhow::Result<bool> {
        let subnet =
            |which: usize| record.made.get(&format!("subnet-{which}")).cloned().unwrap_or_default();
        let group = |name: &String, desired, max, subnets| NewGroup {
            name: name.clone(),
            launch_template: name.clone(),
            min: 0,
            max,
            desired,
            subnets,
            managed: !record.coordinator_groups.contains(name),
            tags: BTreeMap::from([("vp:cluster".to_owned(), record.name.clone())]),
        };
        let mut wanted = Vec::new();
        for (which, name) in (1..).zip(&record.coordinator_groups) {
            wanted.push(group(name, 1, 1, vec![subnet(which)]));
        }
        // One more instance may start while a node leaves.
        let shares = spec::shares(spec::group(spec, Group::Core).min);
        for ((which, name), share) in (1..).zip(&record.core_groups).zip(shares) {
            wanted.push(group(name, share, share + 1, vec![subnet(which)]));
        }
        let workers = spec::group(spec, Group::Workers);
        let all_subnets = (1..=ZONES.len()).map(subnet).collect();
        wanted.push(group(&record.workers_group, workers.min, workers.max + 1, all_subnets));
        let mut changed = false;
        for group in &wanted {
            let name = &group.name;
            let exists = self.groups.exists(name).await;
            if exists.with_context(|| format!("looking for the group {name}"))? {
                continue;
            }
            self.groups.create(group).await.with_context(|| format!("making the group {name}"))?;
            changed = true;
        }
        Ok(changed)
    }
}

/// Stores an id; true if it is new.
fn note(made: &mut BTreeMap<String, String>, what: &str, id: String) -> bool {
    if id.is_empty() || made.get(what) == Some(&id) {
        return false;
    }
    made.insert(what.to_owned(), id);
    true
}

/// The user data of a coordinator, or of a node.
fn user_data(
    record: &Record,
    spec: &SpecFile,
    key: &[u8],
    trust: &Trust,
    coordinator: Option<u8>,
) -> UserData {
    let coordinators =
        (1..).zip(&record.coordinator_groups).zip(ZONES).map(|((which, group), zone)| {
            Coordinator {
                id: u32::from(which),
                address: coordinator_address(record.addresses(), which),
                zone: zone.to_owned(),
                group: group.clone(),
            }
        });
    UserData {
        cluster: record.name.clone(),
        run: if coordinator.is_some() { "coordinator" } else { "agent" }.to_owned(),
        groups: node_groups(record),
        coordinators: coordinators.collect(),
        coordinator: coordinator.map(u32::from),
        lease_ms: record.lease_ms,
        aws: user_data::Aws {
            region: crate::AWS_REGION.to_owned(),
            endpoint_url: Some(record.endpoint_url.clone()),
            s3_endpoint_url: Some(record.s3_endpoint_url.clone()),
        },
        buckets: record.buckets.clone(),
        identity_public_key: STANDARD.encode(key),
        trust: trust.user_data(coordinator.is_some()),
        spec: spec.clone(),
    }
}

/// The Auto Scaling groups of the nodes.
fn node_groups(record: &Record) -> Vec<AutoScalingGroup> {
    let group = |name: &String, group, zone: Option<&str>| AutoScalingGroup {
        name: name.clone(),
        group,
        zone: zone.map(str::to_owned),
    };
    let core = record.core_groups.iter().zip(ZONES);
    let core = core.map(|(name, zone)| group(name, Group::Core, Some(zone)));
    core.chain([group(&record.workers_group, Group::Workers, None)]).collect()
}

/// The fixed address of the coordinator with this id.
fn coordinator_address(network: Network, which: u8) -> Ipv4Addr {
    network.address(which, 10)
}

/// Addresses for clients.
pub(super) fn coordinators(network: Network) -> Vec<String> {
    (1..)
        .zip(ZONES)
        .map(|(which, _)| format!("{}:{COORDINATOR_PORT}", coordinator_address(network, which)))
        .collect()
}

#[cfg(test)]
mod tests {
    use vp_trust::{RootHash, SealingKey};

    use super::*;
    use crate::region::up::new_record;

    #[test]
    fn user_data_can_be_read_back() {
        let options = UpOptions::new("dev", "/tmp/x".into());
        let record = new_record(&options, 20);
        let trust =
            Trust { root: RootHash::of(b"root"), sealing_key: SealingKey::generate().unwrap() };
        let written =
            user_data(&record, &spec::spec(&options).unwrap(), &[7; 270], &trust, Some(2));
        let text = serde_saphyr::to_string(&written).unwrap();
        let read: UserData = vp_config::parse_yaml(&text).unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), serde_json::to_value(written).unwrap());
        assert!(
            text.lines().any(|line| line == "run: coordinator"),
            "the image's boot program looks for this line: {text}"
        );
        let after_id = text.lines().skip_while(|line| line.trim() != "- id: 2").nth(1);
        assert!(
            after_id.is_some_and(|line| line.trim().starts_with("address: ")),
            "the image's boot program reads the address there: {text}"
        );
    }
}
