//! Estimates the resources that a cluster needs, and what they cost.
//!
//! The prices are on-demand prices of us-east-1 in July 2026, in US dollars. Other regions differ
//! by tens of percent. S3, Lambda, traffic and CPU credits depend on the use, and [`Usage`] leaves
//! them out.

use vp_cluster::GroupSpec;

use crate::config::Config;
use crate::names::ZONES;

const HOURS_PER_MONTH: f64 = 730.0;
const ADDRESS_PER_HOUR: f64 = 0.005;
const BALANCER_PER_HOUR: f64 = 0.0225;
const CPU_CREDITS_PER_VCPU_HOUR: f64 = 0.05;
const SECRET_PER_MONTH: f64 = 0.4;
const DISK_PER_GIB_MONTH: f64 = 0.08;
/// Each member of ZooKeeper, Kafka and etcd has a volume of this size.
const VOLUME_GIB: u32 = 20;
/// The hourly price of each family's size `large`. In these families, prices are proportional to
/// the size.
const LARGE_PER_HOUR: [(&str, f64); 15] = [
    ("t3", 0.0832),
    ("t3a", 0.0752),
    ("c5", 0.085),
    ("c6a", 0.0765),
    ("c6i", 0.085),
    ("c7a", 0.1026),
    ("c7i", 0.0893),
    ("c7i-flex", 0.0848),
    ("m5", 0.096),
    ("m6a", 0.0864),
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
    /// This is `None` if the price of an instance is not known. Otherwise it is an upper limit,
    /// because workers count with the on-demand price of their most expensive type.
    pub dollars_per_month: Option<f64>,
}

/// Returns the price of an instance type in dollars per hour, or `None` if it is not known.
pub fn find_hourly_price(type_name: &str) -> Option<f64> {
    let (family, size) = type_name.split_once('.')?;
    let (_, large_price) = LARGE_PER_HOUR.iter().find(|(name, _)| *name == family)?;
    Some(large_price * find_size_factor(size)?)
}

/// Returns how many instances of the size `large` equal one of this size.
fn find_size_factor(size: &str) -> Option<f64> {
    Some(match size {
        "micro" => 0.125,
        "small" => 0.25,
        "medium" => 0.5,
        "large" => 1.0,
        "xlarge" => 2.0,
        _ => 2.0 * f64::from(size.strip_suffix("xlarge")?.parse::<u32>().ok()?),
    })
}

/// What fully loaded workers cost. Among several types, the least favourable one counts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct WorkerPrice {
    pub dollars_per_vcpu_hour: f64,
    /// The vCPUs of one worker.
    pub vcpus: f64,
}

impl WorkerPrice {
    /// Returns `None` unless all of the comma-separated types have a known price.
    pub fn find(type_names: &str) -> Option<Self> {
        let mut worst = Self { dollars_per_vcpu_hour: 0.0, vcpus: f64::INFINITY };
        for name in type_names.split(',') {
            let price = Self::find_for_type(name)?;
            worst = Self {
                dollars_per_vcpu_hour: worst.dollars_per_vcpu_hour.max(price.dollars_per_vcpu_hour),
                vcpus: worst.vcpus.min(price.vcpus),
            };
        }
        Some(worst)
    }

    fn find_for_type(name: &str) -> Option<Self> {
        let (family, size) = name.split_once('.')?;
        let mut vcpus = 2.0 * find_size_factor(size)?;
        let mut credits = 0.0;
        // Even the smallest burstable type has two vCPUs, and it pays extra to keep them busy.
        if family.starts_with('t') {
            vcpus = vcpus.max(2.0);
            credits = CPU_CREDITS_PER_VCPU_HOUR;
        }
        Some(Self { dollars_per_vcpu_hour: find_hourly_price(name)? / vcpus + credits, vcpus })
    }
}

/// Estimates the monthly cost of one instance with its address and its root volume.
fn estimate_instance_cost(type_names: &str, root_gib: f64) -> Option<f64> {
    let mut highest_price: f64 = 0.0;
    for name in type_names.split(',') {
        highest_price = highest_price.max(find_hourly_price(name)?);
    }
    Some((highest_price + ADDRESS_PER_HOUR) * HOURS_PER_MONTH + root_gib * DISK_PER_GIB_MONTH)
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
    /// Estimates the usage while the given number of workers runs. `vcpus` has the vCPUs of one
    /// instance of each of [`crate::GROUPS`].
    pub fn estimate(config: &Config, vcpus: [u32; 3], workers: u32) -> Self {
        Self::estimate_with(config, vcpus, config.core().min, workers)
    }

    /// Estimates the most that the Auto Scaling groups allow while nodes are being replaced, apart
    /// from spot instances that AWS is taking back.
    pub fn estimate_peak(config: &Config, vcpus: [u32; 3]) -> Self {
        let core = config.core().min.saturating_add(ZONES.into());
        let workers = config.workers().max.saturating_add(GroupSpec::EXTRA_INSTANCES);
        Self::estimate_with(config, vcpus, core, workers)
    }

    fn estimate_with(config: &Config, vcpus: [u32; 3], core: u32, workers: u32) -> Self {
        let [coordinators_type, core_type, workers_type] = config.instance_types();
        let [coordinator_vcpus, core_vcpus, worker_vcpus] = vcpus;
        let worker_vcpus = if config.workers().spot { 0 } else { worker_vcpus };

        let mut usage = Self::default();
        let mut costs = vec![Some(estimate_fixed_cost(config))];
        // The sizes of the root volumes are those of the template.
        for (type_names, count, vcpus, root_gib) in [
            (coordinators_type, ZONES.into(), coordinator_vcpus, 10.0),
            (core_type, core, core_vcpus, 20.0),
            (workers_type, workers, worker_vcpus, 100.0),
        ] {
            usage.instances = usage.instances.saturating_add(count);
            usage.vcpus = usage.vcpus.saturating_add(count.saturating_mul(vcpus));
            if count > 0 {
                let instance_cost = estimate_instance_cost(&type_names, root_gib);
                costs.push(instance_cost.map(|dollars| f64::from(count) * dollars));
            }
        }
        Self { dollars_per_month: costs.into_iter().sum(), ..usage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(text: &str, workers: u32) -> Usage {
        Usage::estimate(&Config::parse(text).unwrap(), [2; 3], workers)
    }

    #[test]
    fn a_price_is_that_of_the_price_list_or_unknown() {
        for (name, price) in [
            ("t3.small", Some(0.0208)),
            ("c6i.8xlarge", Some(1.36)),
            ("c7i.metal-24xl", None),
            ("g5.xlarge", None),
        ] {
            assert_eq!(find_hourly_price(name), price, "{name}");
        }
    }

    #[test]
    fn a_busy_vcpu_has_the_price_of_the_most_expensive_type() {
        for (names, expected) in [
            ("c6i.8xlarge", Some("32 at 0.0425")),
            ("m6i.xlarge,c6a.large", Some("2 at 0.0480")),
            ("t3.small", Some("2 at 0.0604")),
            ("c6i.large,c5d.large", None),
            ("", None),
        ] {
            let price = WorkerPrice::find(names)
                .map(|price| format!("{} at {:.4}", price.vcpus, price.dollars_per_vcpu_hour));
            assert_eq!(price.as_deref(), expected, "{names}");
        }
    }

    #[test]
    fn the_default_fits_a_new_account_also_while_one_instance_is_replaced() {
        let largest = estimate("", Config::default().workers().max);
        assert!(largest.vcpus <= 16 && largest.instances < 9, "{largest:?}");

        let peak = Usage::estimate_peak(&Config::default(), [2; 3]);
        assert_eq!(peak.instances, largest.instances + 3 + 3);
        assert_eq!(estimate("groups: {workers: {spot: true}}", 2).vcpus, 12);
    }

    /// The first rows are the figures of `docs/operating/aws.md`.
    #[test]
    fn the_cost_is_an_upper_limit_or_unknown() {
        for (text, workers, dollars) in [
            ("", Config::default().workers().min, Some(185.0)),
            ("", 2, Some(358.0)),
            ("groups: {coordinators: {type: t3a.micro}, core: {type: t3a.medium}}", 0, Some(174.0)),
            ("live: true", 0, Some(213.0)),
            ("groups: {workers: {type: [c6a.large, c6i.large], spot: true}}", 2, Some(333.0)),
            ("groups: {workers: {type: [c6i.large, c5d.large]}}", 0, Some(185.0)),
            ("groups: {workers: {type: [c6i.large, c5d.large]}}", 1, None),
        ] {
            assert_eq!(
                estimate(text, workers).dollars_per_month.map(f64::round),
                dollars,
                "{text}"
            );
        }
    }
}
