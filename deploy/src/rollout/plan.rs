//! Checks whether a deployment can succeed, and works out its changes and cost. It only reads.

use std::net::Ipv4Addr;
use std::time::Duration;

use serde::Serialize;
use vp_aws::account::{VCPU_QUOTA, lambda_quota, vcpu_quota};
use vp_cluster::{Launch, apply::version};
use vp_common::user_data::Aws;

use super::cloud::Cloud;
use super::sizing::{Sizing, check_live_workers, check_spot_change, choose_concurrency};
use super::spec::SpecPlan;
use crate::changes::Change;
use crate::concurrency::Concurrency;
use crate::cost::{Usage, find_hourly_price};
use crate::error::DeployError;
use crate::names::Names;
use crate::recovery::Recovery;
use crate::release::Release;
use crate::root::remind_of_rotation;
use crate::settings::StackSettings;

/// This stands for the id of an image that is not uploaded yet.
const NEW_IMAGE: &str = "this version's";
/// This service of AWS responds with the caller's public address.
const CHECK_IP: &str = "http://checkip.amazonaws.com";

/// What `cloud up` would do, which is also the output of `cloud diff`.
#[derive(Serialize)]
pub struct Plan {
    #[serde(skip)]
    pub title: String,
    #[serde(skip)]
    pub settings: StackSettings,
    /// The settings of the running cluster, if there is one.
    #[serde(skip)]
    pub current: Option<StackSettings>,
    pub changes: Vec<Change>,
    pub recovery: Recovery,
    pub at_rest: Usage,
    pub largest: Usage,
    /// With all workers, and as many successors of leaving nodes as can run at once.
    pub peak: Usage,
    pub warnings: Vec<String>,
}

impl Plan {
    /// Compares `config.yaml` and the release with what runs.
    ///
    /// # Errors
    /// Fails if the account cannot run this cluster, the release does not fit what the cluster has
    /// stored, or a change is not possible while it runs.
    pub async fn build(cloud: &Cloud, release: &Release) -> Result<Self, DeployError> {
        let Cloud { config, deployment, session, .. } = cloud;
        let ssh_key = cloud.read_ssh_key()?;
        deployment.compute.check_rights().await?;
        let current = deployment.read_settings().await?;
        let in_force = deployment.read_apply_version().await?;
        let upgrade_warning = check_version(release.apply_version, in_force, current.is_some())?;
        let Sizing { vcpus, zones } = Sizing::check(cloud, current.as_ref()).await?;

        let [.., vcpus_per_worker] = vcpus;
        let cores = config.workers().max.saturating_mul(vcpus_per_worker);
        let invocations = lambda_quota(session.shared()).await.ok().flatten();
        let running = current.as_ref().map(|current| current.concurrency);
        let (concurrency, lambda_warning) = choose_concurrency(cores, invocations, running);
        let settings = build_settings(cloud, release, ssh_key, zones, concurrency).await?;

        let mut changes = settings.diff(current.as_ref());
        if current.is_some()
            && let Some(fixed) = changes.iter().find(|change| change.needs_down())
        {
            return Err(DeployError::with_advice(
                format!("{} cannot change while the cluster runs", fixed.what),
                "undo it in config.yaml, or run `vpctl cloud down` first; the videos stay",
            ));
        }
        if current.is_some() && !deployment.stack.has_this_template().await? {
            changes.push(Change::new("template", Some("another version's"), "this version's"));
        }

        let recovery = match current {
            Some(_) => deployment.plan_recovery().await?,
            None => Recovery::default(),
        };
        let spec = SpecPlan::build(cloud, &settings, current.as_ref(), &recovery).await?;
        changes.extend(spec.changes);

        let at_rest = Usage::estimate(config, vcpus, config.workers().min);
        let working = Usage::estimate(config, vcpus, config.workers().min.max(1));
        let largest = Usage::estimate(config, vcpus, config.workers().max);
        let peak = Usage::estimate_peak(config, vcpus);
        let quota = vcpu_quota(session.shared()).await.ok().flatten();
        let warnings = [
            cloud.config.iam_role.as_deref().map(warn_about_shared_role),
            check_permissions(cloud).await,
            check_quota(quota, working, largest)?,
            lambda_warning,
            check_prices(&settings),
            check_live_workers(config),
            current.as_ref().and_then(|current| check_spot_change(&current.spec, &settings.spec)),
            spec.warning,
            upgrade_warning,
            remind_of_rotation(deployment.read_rotation().await?),
        ];
        let warnings = warnings.into_iter().flatten().collect();

        let Names { cluster, account, region } = &deployment.names;
        let title = format!("{cluster} in {region}, account {account}");
        Ok(Self { title, settings, current, changes, recovery, at_rest, largest, peak, warnings })
    }

    /// Whether the cluster already is as planned.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.recovery.is_needed()
    }
}

/// Refuses a release that does not fit the apply version in force. If the release has a newer one,
/// returns a warning that says how long it can be rolled back.
fn check_version(
    supports: u32,
    in_force: Option<u32>,
    is_running: bool,
) -> Result<Option<String>, DeployError> {
    let Some(in_force) = in_force else { return Ok(None) };
    version::check_release(supports, in_force).map_err(|rejection| {
        DeployError::with_advice(
            rejection.to_string(),
            "nothing has changed; see docs/operating/upgrades.md",
        )
    })?;
    if supports == in_force {
        return Ok(None);
    }

    let consequence = if is_running {
        "You can roll back until you run `vpctl cloud finalize`."
    } else {
        "A cluster that is down starts with it, so you cannot roll back."
    };
    Ok(Some(format!("Apply version {supports} is new. {consequence}")))
}

async fn build_settings(
    cloud: &Cloud,
    release: &Release,
    ssh_key: Option<String>,
    zones: [String; 3],
    concurrency: Concurrency,
) -> Result<StackSettings, DeployError> {
    let Cloud { config, deployment, session, .. } = cloud;
    let image = deployment.find_image(release).await?.unwrap_or_else(|| NEW_IMAGE.to_owned());
    Ok(StackSettings {
        network: config.network().unwrap_or_default(),
        zones,
        operators: match &config.operators {
            Some(networks) => networks.clone(),
            None => vec![find_own_address(session.shared().endpoint_url()).await?],
        },
        certificate: config.certificate.clone(),
        live_domain: config.live_domain.clone(),
        role: config.iam_role.clone(),
        ssh_key,
        launches: config.launches(&image),
        lambdas: release.lambdas(),
        concurrency,
        spec: config.spec(),
        lease_ms: config.lease_ms,
        alarm_email: config.alarm_email.clone(),
        kafka_max_mb: config.kafka_max_mb,
        batch_access: config.batch_access(),
        batch_kms_keys: config.batch_kms_keys.clone(),
        aws: Aws {
            region: config.region.clone(),
            endpoint_url: session.shared().endpoint_url().map(str::to_owned),
            s3_endpoint_url: session.s3_endpoint_url().map(str::to_owned),
        },
    })
}

/// Returns a warning that names the instance types whose price is not known, if there are any.
fn check_prices(settings: &StackSettings) -> Option<String> {
    let types = settings.launches.values().flat_map(Launch::instance_types);
    let unpriced: Vec<_> = types.filter(|name| find_hourly_price(name).is_none()).collect();
    if unpriced.is_empty() {
        return None;
    }
    Some(format!("vp does not know the price of {}. See EC2's price list.", unpriced.join(", ")))
}

/// Returns this computer's public address as a CIDR block. A custom `endpoint` means that AWS is
/// emulated, so the real service is not asked.
async fn find_own_address(endpoint: Option<&str>) -> Result<String, DeployError> {
    let request = async {
        let client =
            vp_pki::http::client_builder().timeout(Duration::from_secs(10)).build().ok()?;
        let response = client.get(CHECK_IP).send().await.ok()?.text().await.ok()?;
        response.trim().parse::<Ipv4Addr>().ok()
    };
    let address = if endpoint.is_none() { request.await } else { None };
    address.map(|address| format!("{address}/32")).ok_or_else(|| {
        DeployError::with_advice(
            "this computer's public address is not known",
            "write it into config.yaml, for example `operators: [192.0.2.1/32]`",
        )
    })
}

fn warn_about_shared_role(role: &str) -> String {
    format!(
        "ffprobe runs in Lambda without a sandbox, so a malicious video could gain the permissions \
         of {role}. Transcode only videos that you trust, or remove iam_role."
    )
}

/// Returns a warning, if there is one. It is not an error, because a policy may allow an action
/// only for some resources, and the request names none.
#[cfg(feature = "iam")]
async fn check_permissions(cloud: &Cloud) -> Option<String> {
    let needed = crate::permissions::list_required_actions(cloud.config.iam_role.is_some());
    let missing = match vp_aws::iam::missing_rights(cloud.session.shared(), &needed).await {
        Ok(missing) if missing.is_empty() => return None,
        Ok(missing) => missing.join(", "),
        Err(error) => return Some(format!("The keys' permissions cannot be checked ({error}).")),
    };
    let advice = if missing.contains("iam:CreateRole") {
        "Name an existing role as iam_role in config.yaml, or use other keys."
    } else {
        "Use keys with AdministratorAccess."
    };
    Some(format!("The deployment will probably fail: IAM does not allow {missing}. {advice}"))
}

#[cfg(not(feature = "iam"))]
async fn check_permissions(_: &Cloud) -> Option<String> {
    Some("The keys' permissions are checked only by a release build of vpctl.".to_owned())
}

/// Returns a warning, if there is one. Other instances of the account count against the quota too.
/// `working` has at least one worker, because without one no video would ever be transcoded.
fn check_quota(
    quota: Option<u32>,
    working: Usage,
    largest: Usage,
) -> Result<Option<String>, DeployError> {
    let min_vcpus = working.vcpus;
    let max_vcpus = largest.vcpus;
    let advice = format!("ask for a higher EC2 quota {VCPU_QUOTA} in Service Quotas");
    match quota {
        None => {
            Ok(Some(format!("The quota of vCPUs cannot be read. The cluster needs {max_vcpus}.")))
        }
        Some(quota) if quota < min_vcpus => Err(DeployError::with_advice(
            format!(
                "the account may run {quota} vCPUs in this region; \
                 the cluster needs {min_vcpus}"
            ),
            advice,
        )),
        Some(quota) if quota <= max_vcpus => Ok(Some(format!(
            "The account may run {quota} vCPUs. All workers need {max_vcpus}, and a rollout one \
             instance more: {advice}."
        ))),
        Some(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_says_whether_it_can_be_rolled_back_and_an_older_release_is_refused() {
        for is_running in [true, false] {
            let check = |in_force| check_version(1, in_force, is_running);
            assert_eq!(check(None).unwrap(), None);
            assert_eq!(check(Some(1)).unwrap(), None);
            assert_eq!(check(Some(0)).unwrap().unwrap().contains("can roll back"), is_running);
            assert!(check(Some(2)).is_err());
        }
    }

    #[test]
    fn a_quota_below_the_size_with_a_worker_is_refused_and_one_without_room_is_a_warning() {
        let working = Usage { vcpus: 14, ..Usage::default() };
        let largest = Usage { vcpus: 16, ..Usage::default() };
        let warns = |quota| check_quota(quota, working, largest).ok().map(|text| text.is_some());
        let outcomes = [Some(5), Some(14), Some(16), Some(32), None].map(warns);
        assert_eq!(outcomes, [None, Some(true), Some(true), Some(false), Some(true)]);
    }
}
