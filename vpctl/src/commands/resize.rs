//! `resize` gives a group another instance type or image.

use serde_json::json;
use vp_aws::ec2::Compute;
use vp_common::with_causes;
use vp_deploy::ClusterStack;
use vp_deploy::cluster::Cluster;
use vp_deploy::cluster::resize::{self, AcceptedResize};
use vp_proto::v1::ResizeRequest;

use crate::arguments::ResizeArguments;
use crate::context::Context;
use crate::failure::{EXIT_INTERRUPTED, Exit, Failure};
use crate::terminal::{Screen, until_ctrl_c};
use crate::view::{self, steps};

pub async fn run(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    options: ResizeArguments,
) -> Exit {
    let ResizeArguments { group, instance_type, image, undo, no_wait } = options;
    let request = ResizeRequest {
        group: group.clone(),
        instance_type: instance_type.unwrap_or_default(),
        image: image.unwrap_or_default(),
        undo,
        ..ResizeRequest::default()
    };
    let stack = find_stack(context, cluster).await?;
    let reporter = &steps::report_to(screen);
    let Some(recorded) = until_ctrl_c(resize::start(cluster, &stack, reporter, request)).await
    else {
        screen.note("the resize may be recorded without the change of the stack; run it again");
        return Ok(EXIT_INTERRUPTED);
    };
    let recorded = recorded?;
    let command = recorded.format_command();
    let AcceptedResize { revision, to, .. } = &recorded;
    let done = !no_wait;

    let output =
        json!({"order": "resize", "subject": group, "revision": revision, "to": to, "done": done});
    if no_wait {
        let text = format!("{}\n`{command}` follows it\n", recorded.describe_start());
        return view::show(screen, &output, &text);
    }

    let work = async {
        resize::follow(cluster, reporter, &recorded).await?;
        view::show(screen, &output, &format!("{}\n", recorded.describe_end()))
    };
    let advice = format!("the resize continues; `{command}` follows it again");
    screen.run_interruptibly(work, &advice).await
}

/// Finds the stack, and checks that the AWS credentials can see this cluster's instances. Otherwise
/// the leader would record a resize and wait for its launch templates for ever.
async fn find_stack(context: &Context, cluster: &Cluster) -> Result<ClusterStack, Failure> {
    let status = cluster.status().await?;
    let coordinators = status.coordinators.iter().flat_map(|coordinator| &coordinator.instance);
    let ids = coordinators.chain(status.nodes.iter().map(|node| &node.instance));
    let instances: Vec<String> = ids.cloned().collect();

    let unusable = |reason: String| {
        Failure::with_advice(
            format!(
                "a resize needs AWS credentials for this cluster; nothing has changed: {reason}"
            ),
            "run it in `vpctl cloud shell`, or for a local region after \
             `eval \"$(vpctl dev env)\"`",
        )
    };
    let session = context.session().await.map_err(|failure| unusable(with_causes(&failure)))?;
    match Compute::new(session.shared()).describe_instances(&instances).await {
        Ok(known) if known.is_empty() => Err(unusable("EC2 knows none of its instances".into())),
        Ok(_) => Ok(ClusterStack::new(&status.cluster, &session)),
        Err(error) => Err(unusable(error.to_string())),
    }
}
