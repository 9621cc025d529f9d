//! `cloud status` shows the stack, its instances and the cluster's health.

use serde_json::{Value, json};
use vp_aws::ec2::Instance;
use vp_common::with_causes;
use vp_deploy::rollout::Cloud;
use vp_deploy::{Deployment, Names};
use vp_proto::status::ClusterStatus;

use crate::failure::{EXIT_DEGRADED, Exit, Failure};
use crate::terminal::Screen;
use crate::view::{self, table::Table};

pub async fn run(cloud: &Cloud, screen: &Screen) -> Exit {
    let Deployment { names, stack, compute, .. } = &cloud.deployment;
    let stack_status = stack.describe().await?.map(|stack| stack.status);
    let instances = compute.instances_of(&names.cluster).await?;

    let mut web_url = None;
    let mut health = "not running".to_owned();
    let mut reasons = Vec::new();
    if stack.launches().await?.is_some() {
        web_url = cloud.find_web_url().await.ok();
        match fetch_cluster_status(cloud).await {
            Ok(status) => {
                health = status.health.as_str().to_owned();
                reasons = status.reasons;
            }
            Err(failure) => {
                health = with_causes(&failure);
                let advice =
                    "`vpctl cloud up` restores a stopped cluster, or reports a blocked port";
                reasons.push(advice.to_owned());
            }
        }
    }

    let Names { cluster, account, region } = names;
    let mut text = format!("{cluster} in {region}, account {account}: {health}\n");
    text += &view::render_lines("  ", &reasons);
    text += &format!("  stack:   {}\n", stack_status.as_deref().unwrap_or("none"));
    text += &view::render_lines("  web app: ", &web_url);
    if !instances.is_empty() {
        text += &format!("\n{}", render_instances(&instances, screen));
    }

    let instances: Vec<_> = instances.iter().map(to_json).collect();

    let output = json!({
        "stack": stack_status,
        "health": health,
        "web_url": web_url,
        "instances": instances,
    });
    view::show(screen, &output, &text)?;
    Ok(if health == "healthy" { 0 } else { EXIT_DEGRADED })
}

async fn fetch_cluster_status(cloud: &Cloud) -> Result<ClusterStatus, Failure> {
    let cluster = cloud.connect_to_cluster().await?;
    Ok(cluster.status().await?)
}

fn render_instances(instances: &[Instance], screen: &Screen) -> String {
    Table::indented(instances)
        .column("INSTANCE", |instance| &instance.id)
        .column("STATE", |instance| instance.state.as_str())
        .optional("GROUP", |instance| instance.group.as_ref())
        .column("ZONE", |instance| &instance.zone)
        .optional("PUBLIC ADDRESS", |instance| instance.public_address.as_ref())
        .column("TYPE", |instance| &instance.kind)
        .column("IMAGE", |instance| &instance.image)
        .render(screen)
}

fn to_json(instance: &Instance) -> Value {
    json!({
        "id": instance.id,
        "group": instance.group,
        "type": instance.kind,
        "image": instance.image,
        "public_address": instance.public_address,
    })
}
