//! Checks the groups of `config.yaml`, and chooses zones that offer their instance types.

use std::collections::BTreeSet;

use vp_aws::account::LAMBDA_QUOTA;
use vp_cluster::Group;
use vp_cluster::instance_types::{self, Needs};
use vp_common::user_data::SpecFile;

use super::cloud::Cloud;
use crate::concurrency::Concurrency;
use crate::config::Config;
use crate::error::DeployError;
use crate::roles::sum_role_memory_mib;
use crate::settings::StackSettings;

/// Releases are built only for this architecture.
const ARCHITECTURE: &str = "x86_64";

/// What follows from a cluster's instance types.
pub struct Sizing {
    /// The vCPUs of one instance of each of [`crate::GROUPS`].
    pub vcpus: [u32; 3],
    pub zones: [String; 3],
}

impl Sizing {
    /// Checks each group's types as `vpctl resize` does. A running cluster keeps its zones.
    ///
    /// # Errors
    /// Names the line of a type that is unusable, or is not offered in three zones with the others.
    pub async fn check(
        cloud: &Cloud,
        current: Option<&StackSettings>,
    ) -> Result<Self, DeployError> {
        let spec = cloud.config.spec();
        let launches = cloud.config.launches("");
        let zones = current.map_or(&[][..], |current| &current.zones);
        let mut candidates = current.map(|current| BTreeSet::from(current.zones.clone()));
        let mut vcpus = [0; 3];

        for (index, group) in
            [Group::Coordinators, Group::Core, Group::Workers].into_iter().enumerate()
        {
            let name = group.to_string();
            let launch = &launches[name.as_str()];
            let blame = |reason: String| cloud.blame_key(&format!("groups.{name}.type"), &reason);
            let offers = cloud.deployment.compute.describe_offers(launch).await?;

            let roles_mib = sum_role_memory_mib(&spec, &name);
            let needs = Needs { group, architecture: ARCHITECTURE, roles_mib, zones };
            let smallest = instance_types::check(&offers, needs);
            vcpus[index] = smallest.map_err(|error| blame(error.to_string()))?.vcpus;

            let offered: BTreeSet<_> = offers.into_iter().flat_map(|offer| offer.zones).collect();
            let common = candidates.get_or_insert_with(|| offered.clone());
            common.retain(|zone| offered.contains(zone));
            if common.len() < 3 {
                return Err(blame(format!(
                    "{} does not offer {} in three zones of the cluster: \
                     choose another type or region",
                    cloud.config.region, launch.instance_type
                )));
            }
        }

        let mut chosen = candidates.into_iter().flatten();
        Ok(Self { vcpus, zones: std::array::from_fn(|_| chosen.next().unwrap_or_default()) })
    }
}

impl Cloud {
    /// Gives the workers a more common type if they have the default one, and the cluster's zones
    /// do not offer that.
    ///
    /// # Errors
    /// AWS cannot be asked.
    pub async fn choose_workers_type(mut self) -> Result<Self, DeployError> {
        let Some(fallback) = self.config.with_fallback_workers() else { return Ok(self) };
        let current = self.deployment.read_settings().await?;
        match Sizing::check(&self, current.as_ref()).await {
            Ok(_) => {}
            // If another group is at fault, the plan says so.
            Err(DeployError::Setting(_)) => self.config = fallback,
            Err(error) => return Err(error),
        }
        Ok(self)
    }
}

/// Chooses the Lambdas' concurrency for the `cores` of all workers, with a warning if the account's
/// `quota` is the bottleneck. If the quota is unknown, no more is used than is `running` already.
pub fn choose_concurrency(
    cores: u32,
    quota: Option<u32>,
    running: Option<Concurrency>,
) -> (Concurrency, Option<String>) {
    let usable = quota.unwrap_or_else(|| running.unwrap_or(Concurrency::MIN).total());
    let fed_cores = Concurrency::count_cores_within(usable, cores);
    let concurrency = Concurrency::from_cores(fed_cores);
    if fed_cores == cores {
        return (concurrency, None);
    }

    let needed = Concurrency::from_cores(cores).total();
    let (cause, advice) = match quota {
        Some(_) => (
            format!("The account may run {usable} Lambdas at once"),
            format!("Ask for {needed} as the Lambda quota {LAMBDA_QUOTA} in Service Quotas"),
        ),
        None => (
            format!("Lambda's quota cannot be read, so at most {usable} Lambdas run at once"),
            "Use keys that allow servicequotas:GetServiceQuota".to_owned(),
        ),
    };
    let warning = format!(
        "{cause}. With short clips, that keeps only about {fed_cores} of the workers' {cores} \
         vCPUs busy. {advice}, and then run `vpctl cloud up` again."
    );
    (concurrency, Some(warning))
}

/// Returns a warning if a broadcast may begin without a worker.
pub fn check_live_workers(config: &Config) -> Option<String> {
    let warning = "A live stream gets no encoded renditions and no rows until a worker has \
                   booted. To keep one ready, set groups.workers.min to 1.";
    (config.live && config.workers().min == 0).then(|| warning.to_owned())
}

/// Returns a warning if Auto Scaling would replace workers by itself. It does so when the share of
/// spot instances changes in a group with several types, but cannot remove the protected old ones.
pub fn check_spot_change(current: &SpecFile, target: &SpecFile) -> Option<String> {
    let old = current.groups.get("workers")?;
    let new = target.groups.get("workers")?;
    let has_several_types = old.kind.iter().chain(&new.kind).any(|names| names.contains(','));
    let warning = "Because spot changes, Auto Scaling may launch extra workers beside those that \
                   run. To avoid that, first deploy min: 0 and let the workers leave.";
    (old.spot != new.spot && has_several_types).then(|| warning.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lambda_quota_that_is_the_bottleneck_gets_a_warning() {
        let large = Concurrency::from_cores(500);
        assert_eq!(choose_concurrency(500, Some(1000), None), (large, None));
        assert_eq!(choose_concurrency(500, None, Some(large)), (large, None));
        assert_eq!(choose_concurrency(16, Some(10), None), (Concurrency::MIN, None));

        for (quota, advice) in [(Some(10), "Ask for 235 as"), (None, "GetServiceQuota")] {
            let (concurrency, warning) = choose_concurrency(500, quota, None);
            let warning = warning.unwrap();

            assert_eq!(concurrency, Concurrency::MIN);
            assert!(warning.contains("18 of the workers' 500") && warning.contains(advice));
        }
    }

    #[test]
    fn live_streams_without_a_ready_worker_get_a_warning() {
        let warns = |text| check_live_workers(&Config::parse(text).unwrap()).is_some();
        let configs = ["", "live: true", "{live: true, groups: {workers: {min: 1}}}"];
        assert_eq!(configs.map(warns), [false, true, false]);
    }

    #[test]
    fn a_change_of_spot_gets_a_warning_only_with_several_types() {
        let to_spec = |keys| Config::parse(&format!("groups: {{workers: {keys}}}")).unwrap().spec();
        for (old, new, warns) in [
            ("{}", "{spot: true}", false),
            ("{}", "{type: [a.large, b.large]}", false),
            ("{}", "{type: [a.large, b.large], spot: true}", true),
            ("{type: [a.large, b.large], spot: true}", "{}", true),
        ] {
            assert_eq!(check_spot_change(&to_spec(old), &to_spec(new)).is_some(), warns, "{new}");
        }
    }
}
