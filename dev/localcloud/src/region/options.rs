//! Options of a local region and their defaults.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use vp_common::ports::COORDINATOR_PORT;
use vp_deploy::{StackSettings, ZONES};
use vp_jobs::keys;

use super::record::Record;
use super::services::{CONTROL_API_PORT, LAMBDA_PORT, S3_PORT};
use crate::instance_manager::processes;
use crate::network::Network;

/// Options of `up`. [`UpOptions::new`] gives the default region.
#[derive(Debug, Clone)]
pub struct UpOptions {
    /// Name of the region and cluster: lowercase letters, digits, hyphens.
    pub name: String,
    pub state: PathBuf,
    /// N of 127.N.0.0/16, 20 to 254; by default the recorded one, otherwise the first free one.
    pub network: Option<u8>,
    /// The AWS region that it emulates; by default the recorded one, otherwise us-east-1.
    pub aws_region: Option<String>,
    /// Only starts the services, for `vpctl cloud up`.
    pub is_empty: bool,
    /// Enforces rights and security groups, and is slow (docs/reference/local-region.md). A region
    /// stays strict.
    pub is_strict: bool,
    /// Size of the group `core`; `None`: as in the spec.
    pub nodes: Option<u32>,
    /// `min` and `max` of the group `workers`; `None`: as in the spec.
    pub workers: Option<(u32, u32)>,
    /// EC2 instance type of the coordinators, and of groups for which the spec names none.
    pub instance_type: Option<String>,
    /// Lease in milliseconds.
    pub lease_ms: u64,
    /// YAML of a `spec` (docs/reference/spec.md) instead of the default one.
    pub spec_yaml: Option<String>,
    /// Directory of the fetched components (docs/reference/local-region.md).
    pub components: PathBuf,
    /// Directory of the built binaries.
    pub binaries: PathBuf,
    /// Directory of the image's roles.
    pub roles: PathBuf,
    /// The clone or the package, with the driver, the web app and the recipes.
    pub sources: PathBuf,
    /// Additional address of the load balancer, `address:port`.
    pub listen: Option<String>,
    /// Each request to S3 is delayed by this. A running region can change it, but not add it.
    pub s3_delay_ms: Option<u64>,
    /// Directory of the image's sources, with `boot`.
    pub image: PathBuf,
    /// Directory of the control API's launcher.
    pub launcher: PathBuf,
    /// The image runs coordinators and agents (false: it is a test's own).
    pub coordinators: bool,
    /// Whether the Lambdas are started.
    pub lambda: bool,
    /// Instances are systemd-nspawn machines that boot this root file system (`make image`), not
    /// processes.
    pub machines: Option<PathBuf>,
}

impl UpOptions {
    /// The default region: 3 coordinators, the default spec, lease 4 s; binaries next to the
    /// running executable, sources one directory up.
    pub fn new(name: &str, state: PathBuf) -> Self {
        let binaries = std::env::current_exe()
            .ok()
            .and_then(|exe| exe.parent().map(Path::to_path_buf))
            .unwrap_or_else(|| PathBuf::from("bin"));
        let clone = binaries.parent().map_or_else(|| PathBuf::from("."), Path::to_path_buf);
        Self {
            name: name.to_owned(),
            state,
            network: None,
            aws_region: None,
            is_empty: false,
            is_strict: false,
            nodes: None,
            workers: None,
            instance_type: None,
            lease_ms: 4000,
            spec_yaml: None,
            components: variable("VP_COMPONENTS").unwrap_or_else(|| clone.join("build/components")),
            roles: clone.join("roles"),
            listen: None,
            s3_delay_ms: None,
            image: clone.join("ami"),
            launcher: clone.join("dev/localcloud/aws"),
            sources: clone,
            binaries,
            coordinators: true,
            lambda: true,
            machines: None,
        }
    }

    /// The name and the options that the region in `state` last had, or else the defaults.
    pub fn recall(default_name: &str, state: PathBuf) -> Self {
        // `up` reports a record that cannot be read.
        let Ok(record) = Record::load(&state) else { return Self::new(default_name, state) };
        Self {
            nodes: record.nodes,
            workers: record.workers,
            instance_type: record.instance_type,
            spec_yaml: record.spec_yaml,
            listen: record.listen,
            s3_delay_ms: record.s3_delay_ms,
            lease_ms: record.lease_ms,
            ..Self::new(&record.name, state)
        }
    }

    /// Notes the options for [`Self::recall`].
    pub(super) fn remember_in(&self, record: &mut Record) {
        record.nodes = self.nodes;
        record.workers = self.workers;
        record.instance_type.clone_from(&self.instance_type);
        record.spec_yaml.clone_from(&self.spec_yaml);
        record.listen.clone_from(&self.listen);
        record.s3_delay_ms = self.s3_delay_ms;
    }

    /// Selects machines or processes as instances. `None`: as recorded, or in a new region machines
    /// if possible.
    pub fn set_instances(&mut self, machines: Option<bool>) {
        let image = self.components.parent().unwrap_or(&self.components).join("image");
        let possible = || has_privileges() && image.join("sbin/init").exists();
        let recorded = || Record::load(&self.state).ok().map(|record| record.machines);
        if machines.or_else(recorded).unwrap_or_else(possible) {
            self.machines = Some(image);
        }
    }
}

/// `$XDG_STATE_HOME/vp/NAME`, else `~/.local/state/vp/NAME`.
pub fn state_of(name: &str) -> PathBuf {
    regions_directory().join(name)
}

/// The sorted names of the regions, running or not, whose state is in the default place.
pub fn list_regions() -> Vec<String> {
    let entries = std::fs::read_dir(regions_directory()).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter(|entry| Record::path(&entry.path()).is_file())
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}

fn regions_directory() -> PathBuf {
    let base = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    base.unwrap_or_else(|| PathBuf::from(".vp-state")).join("vp")
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Whether this process may boot machines. Root in an unprivileged container may not.
pub(super) fn has_privileges() -> bool {
    nix::unistd::geteuid().is_root() && processes::has_namespaces()
}

pub(super) fn new_record(options: &UpOptions, network: u8) -> Record {
    let addresses = Network { number: network, machines: options.machines.is_some() };
    let own = addresses.services();
    let coordinator = |zone| StackSettings::coordinator_address(addresses.prefix(), zone);
    let random = || uuid::Uuid::new_v4().simple().to_string();
    Record {
        name: options.name.clone(),
        first_user: this_user(),
        web_password: random(),
        network,
        machines: addresses.machines,
        is_strict: options.is_strict,
        aws_region: options.aws_region.clone().unwrap_or_else(|| "us-east-1".to_owned()),
        lease_ms: options.lease_ms,
        nodes: None,
        workers: None,
        instance_type: None,
        spec_yaml: None,
        listen: None,
        s3_delay_ms: None,
        endpoint_url: format!("http://{own}:{CONTROL_API_PORT}"),
        s3_endpoint_url: format!("http://{own}:{S3_PORT}"),
        lambda_endpoint_url: format!("http://{own}:{LAMBDA_PORT}"),
        access_key_id: format!("AKIA{}", random()[..16].to_uppercase()),
        secret_access_key: format!("{}{}", random(), &random()[..8]),
        coordinators: (1..=ZONES)
            .map(|zone| format!("{}:{COORDINATOR_PORT}", coordinator(zone)))
            .collect(),
        redis_password: None,
        kafka_password: None,
        zookeeper_password: None,
        services: BTreeMap::new(),
    }
}

/// The current user; `shared` if the name cannot be an owner's.
fn this_user() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    user.map(|user| user.name)
        .filter(|name| keys::is_owner(name))
        .unwrap_or_else(|| keys::SHARED.to_owned())
}
