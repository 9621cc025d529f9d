//! The memory that the shipped roles reserve. Their files are compiled in, because a deployment is
//! planned before any coordinator can be asked.

use vp_common::role::Role;
use vp_common::user_data::SpecFile;

macro_rules! include_roles {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../roles/", $name, "/role.yaml")))),*]
    };
}

/// The name and the `role.yaml` of each role that `config.yaml` can switch on.
const ROLES: &[(&str, &str)] = include_roles! {
    "containerd" "driver" "etcd" "flannel" "kafka" "kube-addons" "kube-apiserver"
    "kube-controller-manager" "kube-proxy" "kube-scheduler" "kubelet" "live" "redis"
    "spark-master" "spark-worker" "web" "zookeeper"
};

fn find_role(name: &str) -> Option<Role> {
    let (_, text) = ROLES.iter().find(|(shipped, _)| *shipped == name)?;
    vp_common::parse_yaml(text).ok()
}

/// Returns the memory for one slot of each role that the spec runs on one of [`crate::GROUPS`].
pub fn sum_role_memory_mib(spec: &SpecFile, group: &str) -> u32 {
    let roles = spec.roles.keys().filter_map(|name| find_role(name));
    let of_group = roles.filter(|role| role.group.as_str() == group);
    of_group.filter_map(|role| role.resources).map(|resources| resources.memory_mib).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, GROUPS};

    #[test]
    fn a_worker_may_use_twice_its_reservation_if_that_is_more_than_its_share() {
        assert_eq!(find_role("spark-worker").unwrap().memory_limit_mib(2048), 2800);
    }

    #[test]
    fn every_role_of_a_configuration_is_counted() {
        for (text, core_mib) in [("", 2600), ("live: true", 2800), ("kubernetes: false", 1870)] {
            let spec = Config::parse(text).unwrap().spec();
            for name in spec.roles.keys() {
                assert!(find_role(name).is_some(), "add {name} to ROLES");
            }
            assert_eq!(GROUPS.map(|group| sum_role_memory_mib(&spec, group)), [0, core_mib, 1400]);
        }
    }
}
