//! What a cluster needs and costs. No I/O.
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
/// Of the roles with a volume: ZooKeeper, Kafka and etcd.
const VOLUME_GIB: u32 = 20;
/// Per hour, of the size `large`. Within a family the price grows with the memory.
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

/// A cluster with a certain number of workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, serde::Serialize)]
pub struct Usage {
    pub instances: u32,
    /// Of on-demand instances, because spot instances have a quota of their own.
    pub vcpus: u32,
    /// Spot instances are counted with the on-demand price, which is their upper limit.
    pub dollars_per_month: f64,
}

fn price_per_hour(kind: &str) -> Option<f64> {
    let (family, _) = kind.split_once('.')?;
    let (_, large) = LARGE_PER_HOUR.iter().find(|(name, _)| *name == family)?;
    let memory = |kind: &str| Some(f64::from(instance_type::size(kind)?.memory_mib));
    Some(large * memory(kind)? / memory(&format!("{family}.large"))?)
}

impl Usage {
    pub fn of(config: &Config, workers: u32) -> Self {
        let core = config.core();
        let of_workers = config.workers();
        let roles = config.spec().roles;
        let slots = |name| roles.get(name).and_then(|count| count.pref).unwrap_or(0).min(core.min);
        let volumes_gib = VOLUME_GIB * (slots("zookeeper") + slots("kafka") + slots("etcd"));
        let balancer = BALANCER_PER_HOUR + f64::from(ZONES) * ADDRESS_PER_HOUR;
        let balancers = if config.live { 2.0 } else { 1.0 };
        let storage = f64::from(volumes_gib) * DISK_PER_GIB_MONTH + SECRET_PER_MONTH;
        let fixed = balancers * balancer * HOURS_PER_MONTH + storage;
        let mut usage = Self { dollars_per_month: fixed, ..Self::default() };
        // The sizes of the root volumes are those of cluster.yaml.
        for (kind, count, root_gib, is_spot) in [
            (config.coordinators_type(), ZONES.into(), 10.0, false),
            (core.kind.as_deref().unwrap_or_default(), core.min, 20.0, false),
            (of_workers.kind.as_deref().unwrap_or_default(), workers, 100.0, of_workers.spot),
        ] {
            let per_hour = price_per_hour(kind).unwrap_or_default() + ADDRESS_PER_HOUR;
            let each = per_hour * HOURS_PER_MONTH + root_gib * DISK_PER_GIB_MONTH;
            let vcpus = instance_type::size(kind).filter(|_| !is_spot).map_or(0, |size| size.vcpus);
            usage.instances += count;
            usage.vcpus += count * vcpus;
            usage.dollars_per_month += f64::from(count) * each;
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
            assert!(price_per_hour(&format!("{family}.xlarge")).is_some(), "{family}");
        }
        assert_eq!(price_per_hour("t3.small"), Some(0.0208));
    }

    #[test]
    fn the_default_fits_a_new_account_also_while_one_instance_is_replaced() {
        let config = Config::default();
        let [at_rest, largest] =
            [config.workers().min, config.workers().max].map(|count| Usage::of(&config, count));
        assert!(at_rest.vcpus <= 16 && largest.instances < 9, "{at_rest:?} {largest:?}");
        assert_eq!(at_rest.dollars_per_month.round(), 373.0);
        let live = Config::parse("live: true").unwrap();
        assert_eq!(
            (Usage::of(&live, 1).dollars_per_month - at_rest.dollars_per_month).round(),
            27.0
        );
    }
}
