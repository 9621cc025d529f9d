//! Estimates the resources that a cluster needs, and what they cost.
//!
//! The prices are on-demand prices of us-east-1 in July 2026, in US dollars. Other regions differ
//! by tens of percent. S3, Lambda, traffic and CPU credits depend on the use, and are left out.

use vp_config::instance_type;

use crate::{Config, ZONES};

const HOURS_PER_MONTH: f64 = 730.0;
const ADDRESS_PER_HOUR: f64 = 0.005;
const BALANCER_PER_HOUR: f64 = 0.0225;
const SECRET_PER_MONTH: f64 = 0.4;
const DISK_PER_GIB_MONTH: f64 = 0.08;
/// Each member of ZooKeeper, Kafka and etcd has a volume of this size.
const VOLUME_GIB: u32 = 20;
/// The hourly price of each family's size `large`. Other sizes cost in proportion to their memory.
const LARGE_PER_HOUR: [(&str, f64); 13] = [
    ("t3", 0.0832),
    ("t3a", 0.0752),
    ("c5", 0.085),
    ("c6i", 0.085),
    ("c7a", 0.1026),
    ("c7i", 0.0893),
    ("c7i-flex", 0.0848),
    ("m5", 0.096),
    ("m6i", 0.096),
    ("m7a", 0.1159),
    ("m7i", 0.1008),
    ("m7i-flex", 0.0958),
    ("r6i", 0.126),
];

/// The resources and cost of a cluster with a certain number of workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct Usage {
    pub instances: u32,
    /// Only on-demand instances count here, because spot instances have a quota of their own.
    pub vcpus: u32,
    /// Spot instances are counted with the on-demand price, which is their upper limit.
    pub dollars_per_month: f64,
}

fn find_hourly_price(type_name: &str) -> Option<f64> {
    let (family, _) = type_name.split_once('.')?;
    let (_, large_price) = LARGE_PER_HOUR.iter().find(|(name, _)| *name == family)?;
    let memory_mib = |type_name: &str| Some(f64::from(instance_type::size(type_name)?.memory_mib));
    Some(large_price * memory_mib(type_name)? / memory_mib(&format!("{family}.large"))?)
}

/// Estimates the monthly cost of the load balancers, the data volumes and the secret.
fn estimate_fixed_cost(config: &Config) -> f64 {
    let roles = config.spec().roles;
    let core_nodes = config.core().min;
    let count_slots =
        |role| roles.get(role).and_then(|count| count.pref).unwrap_or(0).min(core_nodes);
    let volumes = count_slots("zookeeper") + count_slots("kafka") + count_slots("etcd");
    let storage = f64::from(VOLUME_GIB * volumes) * DISK_PER_GIB_MONTH + SECRET_PER_MONTH;

    let balancer_per_hour = BALANCER_PER_HOUR + f64::from(ZONES) * ADDRESS_PER_HOUR;
    let balancers = if config.live { 2.0 } else { 1.0 };
    balancers * balancer_per_hour * HOURS_PER_MONTH + storage
}

impl Usage {
    /// Estimates the usage while the given number of workers runs.
    pub fn estimate(config: &Config, workers: u32) -> Self {
        let mut usage = Self { dollars_per_month: estimate_fixed_cost(config), ..Self::default() };
        let [coordinators_type, core_type, workers_type] = config.instance_types();

        // The sizes of the root volumes are those of cluster.yaml.
        for (type_name, count, root_gib, is_spot) in [
            (coordinators_type, ZONES.into(), 10.0, false),
            (core_type, config.core().min, 20.0, false),
            (workers_type, workers, 100.0, config.workers().spot),
        ] {
            let per_hour = find_hourly_price(type_name).unwrap_or_default() + ADDRESS_PER_HOUR;
            let per_month = per_hour * HOURS_PER_MONTH + root_gib * DISK_PER_GIB_MONTH;
            usage.instances += count;
            usage.dollars_per_month += f64::from(count) * per_month;
            if !is_spot {
                usage.vcpus += count * instance_type::size(type_name).map_or(0, |size| size.vcpus);
            }
        }
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_family_has_a_price() {
        for family in instance_type::FAMILIES.split(", ") {
            assert!(find_hourly_price(&format!("{family}.xlarge")).is_some(), "{family}");
        }
        assert_eq!(find_hourly_price("t3.small"), Some(0.0208));
    }

    #[test]
    fn the_default_fits_a_new_account_also_while_one_instance_is_replaced() {
        let config = Config::default();
        let at_rest = Usage::estimate(&config, config.workers().min);
        let largest = Usage::estimate(&config, config.workers().max);
        assert!(at_rest.vcpus <= 16 && largest.instances < 9, "{at_rest:?} {largest:?}");
        assert_eq!(at_rest.dollars_per_month.round(), 373.0);

        let live = Config::parse("live: true").unwrap();
        assert_eq!(
            (Usage::estimate(&live, 1).dollars_per_month - at_rest.dollars_per_month).round(),
            27.0
        );
    }
}
