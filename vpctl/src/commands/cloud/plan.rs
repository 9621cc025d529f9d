//! The checks before a deployment, what it would change, and its cost. Changes nothing.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::Serialize;
use vp_cloud::account::{VCPU_QUOTA, vcpu_quota};
use vp_cloud::ec2::Launch;
use vp_config::user_data::Aws;
use vp_deploy::{Change, Deployment, GROUPS, Names, Release, Usage, Wanted};

use super::Cloud;
use crate::failure::Failure;
use crate::terminal::Screen;
use crate::view::{self, table::Table};

/// Stands for an image that is not uploaded yet.
const NEW_IMAGE: &str = "this version's";
/// AWS's service that answers with the caller's address.
const CHECK_IP: &str = "http://checkip.amazonaws.com";

#[derive(Serialize)]
pub struct Plan {
    #[serde(skip)]
    title: String,
    #[serde(skip)]
    pub wanted: Wanted,
    /// What runs now; `None`: nothing.
    #[serde(skip)]
    pub before: Option<Wanted>,
    pub changes: Vec<Change>,
    at_rest: Usage,
    largest: Usage,
    warnings: Vec<String>,
}

impl Plan {
    /// # Errors
    /// The account cannot run this cluster, or a change is not possible while it runs.
    pub async fn make(cloud: &Cloud, release: &Release) -> Result<Self, Failure> {
        let Cloud { config, deployment, session, .. } = cloud;
        let ssh_key = cloud.ssh_key()?;
        deployment.compute.check_rights().await?;
        let before = deployment.running().await?;
        let image = deployment.find_image(release).await?.unwrap_or_else(|| NEW_IMAGE.to_owned());
        let core = config.core();
        let workers = config.workers();
        let types = [Some(config.coordinators_type().to_owned()), core.kind, workers.kind]
            .map(Option::unwrap_or_default);
        let launch = |instance_type| Launch { instance_type, image: image.clone() };
        let wanted = Wanted {
            network: config.network().unwrap_or_default(),
            zones: zones(deployment, &types, before.as_ref()).await?,
            operators: match &config.operators {
                Some(given) => given.clone(),
                None => own_address(session.shared().endpoint_url()).await?,
            },
            certificate: config.certificate.clone(),
            role: config.iam_role.clone(),
            ssh_key,
            launches: GROUPS.into_iter().zip(types.map(launch)).collect(),
            functions: release.functions(),
            spec: config.spec(),
            lease_ms: config.lease_ms,
            kafka_max_mb: config.kafka_max_mb,
            aws: Aws {
                region: config.region.clone(),
                endpoint_url: session.shared().endpoint_url().map(str::to_owned),
                s3_endpoint_url: session.s3_endpoint_url().map(str::to_owned),
            },
        };
        let mut changes = wanted.changes(before.as_ref());
        if let Some(fixed) = changes.iter().find(|change| before.is_some() && change.needs_down()) {
            return Err(Failure::not_now(
                format!("{} cannot change while the cluster runs", fixed.what),
                "undo it in config.yaml, or run `vpctl cloud down` first; the videos stay",
            ));
        }
        if before.is_some() && !deployment.stack.has_this_template().await? {
            changes.push(Change::new("template", Some("another version's"), "this version's"));
        }
        let [at_rest, largest] = [workers.min, workers.max].map(|count| Usage::of(config, count));
        let quota = vcpu_quota(session.shared()).await.ok().flatten();
        let warnings = [check_rights(cloud).await, check_quota(quota, at_rest, largest)?];
        let warnings = warnings.into_iter().flatten().collect();
        let Names { cluster, account, region } = &deployment.names;
        let title = format!("{cluster} in {region}, account {account}");
        Ok(Self { title, wanted, before, changes, at_rest, largest, warnings })
    }

    pub fn text(&self, screen: &Screen) -> String {
        let changes = Table::indented(&self.changes)
            .column("WHAT", |change| &change.what)
            .optional("NOW", |change| change.from.as_ref())
            .column("AFTERWARDS", |change| &change.to);
        let mut text = match &self.before {
            None => format!("{}: a new cluster\n\n{}", self.title, changes.render(screen)),
            Some(_) if self.changes.is_empty() => format!("{}: no changes\n", self.title),
            Some(_) => format!("{}: changes\n\n{}", self.title, changes.render(screen)),
        };
        if self.before.is_some() && self.changes.iter().any(Change::replaces_instances) {
            text += "\nInstances are replaced one at a time. This also undoes `vpctl resize`.\n";
        }
        let line = |when, Usage { instances, dollars_per_month, .. }| {
            format!("{when:<18} {instances} instances, about ${dollars_per_month:.0} a month")
        };
        let usage = [line("at rest", self.at_rest), line("with all workers", self.largest)];
        let left_out =
            "  At the prices of us-east-1; without S3, Lambda, traffic and CPU credits.\n";
        text + &screen.section("Cost", &(view::lines("  ", usage) + left_out))
            + &screen.section("Warnings", &view::lines("  ", &self.warnings))
    }
}

/// Three zones that offer all types. A cluster that runs keeps its zones.
async fn zones(
    deployment: &Deployment,
    types: &[String],
    before: Option<&Wanted>,
) -> Result<[String; 3], Failure> {
    let mut zones: Option<BTreeSet<String>> = before.map(|before| before.zones.clone().into());
    for kind in types {
        let offered = deployment.compute.zones_with(kind).await?;
        let left = zones.map_or(offered.clone(), |zones| &zones & &offered);
        if left.len() < 3 {
            return Err(Failure::not_now(
                format!(
                    "{} does not offer {kind} in three zones of the cluster",
                    deployment.names.region
                ),
                "choose another type or region in config.yaml",
            ));
        }
        zones = Some(left);
    }
    let mut zones = zones.into_iter().flatten();
    Ok(std::array::from_fn(|_| zones.next().unwrap_or_default()))
}

/// This computer's public address, as a network. With an `endpoint`, it does not use AWS.
async fn own_address(endpoint: Option<&str>) -> Result<String, Failure> {
    let ask = async {
        let client = reqwest::Client::builder().timeout(Duration::from_secs(10)).build().ok()?;
        let answer = client.get(CHECK_IP).send().await.ok()?.text().await.ok()?;
        answer.trim().parse::<Ipv4Addr>().ok()
    };
    let address = if endpoint.is_none() { ask.await } else { None };
    address.map(|address| format!("{address}/32")).ok_or_else(|| {
        Failure::not_now(
            "this computer's public address is not known",
            "write it into config.yaml, for example `operators: 192.0.2.1/32`",
        )
    })
}

/// Returns a warning, if there is one. It is no error, because a policy may allow an action only
/// for some resources, and the request names none.
#[cfg(feature = "iam")]
async fn check_rights(cloud: &Cloud) -> Option<String> {
    let needed = vp_deploy::needed_rights(cloud.config.iam_role.is_some());
    let missing = match vp_cloud::iam::missing_rights(cloud.session.shared(), &needed).await {
        Ok(missing) if missing.is_empty() => return None,
        Ok(missing) => missing.join(", "),
        Err(error) => return Some(format!("The keys' rights cannot be checked ({error}).")),
    };
    let next = if missing.contains("iam:CreateRole") {
        "Name an existing role as iam_role in config.yaml, or use other keys."
    } else {
        "Use keys with AdministratorAccess."
    };
    Some(format!("The deployment will probably fail: IAM does not allow {missing}. {next}"))
}

#[cfg(not(feature = "iam"))]
async fn check_rights(_: &Cloud) -> Option<String> {
    Some("The keys' rights are not checked, because this vpctl is not a release build.".to_owned())
}

/// Returns a warning, if there is one. Other instances of the account count against the quota too.
fn check_quota(
    quota: Option<u32>,
    at_rest: Usage,
    largest: Usage,
) -> Result<Option<String>, Failure> {
    let least = at_rest.vcpus;
    let most = largest.vcpus;
    let raise = format!("ask for a higher EC2 quota {VCPU_QUOTA} in Service Quotas");
    match quota {
        None => Ok(Some(format!("The quota of vCPUs cannot be read. The cluster needs {most}."))),
        Some(quota) if quota < least => Err(Failure::not_now(
            format!("the account may run {quota} vCPUs in this region; the cluster needs {least}"),
            raise,
        )),
        Some(quota) if quota <= most => Ok(Some(format!(
            "The account may run {quota} vCPUs. All workers need {most}, and a rollout one \
             instance more: {raise}."
        ))),
        Some(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_below_the_size_at_rest_is_refused_and_one_without_room_is_a_warning() {
        let [at_rest, largest] = [14, 16].map(|vcpus| Usage { vcpus, ..Usage::default() });
        let warns = |quota| check_quota(quota, at_rest, largest).ok().map(|text| text.is_some());
        let found = [Some(5), Some(14), Some(16), Some(32), None].map(warns);
        assert_eq!(found, [None, Some(true), Some(true), Some(false), Some(true)]);
    }
}
