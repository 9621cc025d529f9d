//! `cloud down` removes a cluster and, on request, its buckets.

use serde_json::json;
use vp_deploy::Names;
use vp_deploy::rollout::Cloud;

use crate::failure::{EXIT_DEGRADED, Exit};
use crate::terminal::{Screen, confirm};
use crate::view;

pub async fn run(cloud: &Cloud, screen: &Screen, yes: bool, delete_buckets: bool) -> Exit {
    let deployment = &cloud.deployment;
    let Names { cluster, region, .. } = &deployment.names;
    if delete_buckets {
        let question =
            format!("This deletes {cluster} in {region} with all videos, users and backups.");
        confirm(screen, &question, cluster).await?;
    } else if !yes {
        let question = format!("This stops {cluster} in {region}. Its videos stay.");
        confirm(screen, &question, "yes").await?;
    }

    let reporter = view::steps::report_to(screen);
    let not_deleted =
        reporter.run_step("cluster", async |progress| deployment.down(progress).await).await?;
    if !not_deleted.is_empty() {
        let heading = "CloudFormation could not delete these; delete them in AWS's console:";
        screen.note(&format!("{heading}\n{}", view::render_lines("  ", &not_deleted)));
    }
    if delete_buckets {
        reporter
            .run_step("buckets", async |progress| deployment.delete_buckets(progress).await)
            .await?;
    }

    let mut remaining_buckets = Vec::new();
    if deployment.stack.describe().await?.is_some() {
        let buckets = deployment.names.buckets();
        remaining_buckets.extend([buckets.uploads, buckets.results, buckets.cluster]);
    }

    let output = json!({"buckets": remaining_buckets, "not_deleted": not_deleted});
    if !not_deleted.is_empty() {
        view::show(screen, &output, "")?;
        return Ok(EXIT_DEGRADED);
    }
    view::show(screen, &output, &render_summary(cluster, &remaining_buckets))
}

fn render_summary(cluster: &str, remaining_buckets: &[String]) -> String {
    if remaining_buckets.is_empty() {
        return format!("nothing of {cluster} is left\n");
    }
    format!(
        "{cluster} is removed. Only its buckets are left, and cost money for what they store:\n\
         {}`vpctl cloud up` continues with them; \
         `vpctl cloud down --delete-buckets` deletes them\n",
        view::render_lines("  ", remaining_buckets)
    )
}
