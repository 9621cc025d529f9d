//! `snapshot` saves the replicated state to a file, and restores the cluster from it if most
//! coordinators are lost. See docs/operating/lost-quorum.md.

use std::path::Path;

use serde_json::json;
use vp_common::clock::moment;
use vp_common::snapshot;
use vp_deploy::cluster::{Client, Cluster};
use vp_deploy::{DeployError, SnapshotFile};
use vp_proto::status::ClusterStatus;
use vp_proto::v1::{SaveSnapshotRequest, SavedSnapshot};
use vp_store::ClusterStore;

use crate::arguments::SnapshotCommand;
use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::terminal::Screen;
use crate::view;

pub async fn run(
    context: &Context,
    cluster: impl FnOnce() -> Result<Cluster, Failure>,
    screen: &Screen,
    command: SnapshotCommand,
) -> Exit {
    match command {
        SnapshotCommand::Save { file } => save(&cluster()?, screen, &file).await,
        SnapshotCommand::Inspect { file } => inspect(screen, &file),
        SnapshotCommand::Restore { file, confirm, all_gone } => {
            restore(context, &cluster()?, screen, &file, &confirm, all_gone).await
        }
    }
}

async fn save(cluster: &Cluster, screen: &Screen, file: &Path) -> Exit {
    let SavedSnapshot { file: bytes } =
        cluster.call_leader("snapshot", Client::save_snapshot, SaveSnapshotRequest {}).await?;
    let (header, _) = snapshot::parse(&bytes).map_err(|reason| to_failure(file, reason))?;
    let index = header.index;
    replace(file, &bytes)?;

    let output = json!({
        "file": file,
        "cluster": header.cluster,
        "cluster_id": header.cluster_id,
        "revision": index,
        "bytes": bytes.len(),
    });
    let text = format!(
        "{}: {} at revision {index}, {} bytes\n",
        file.display(),
        header.cluster_id,
        bytes.len()
    );
    view::show(screen, &output, &text)
}

/// Replaces the file atomically. Only its owner can read it, because it contains the whole state.
pub fn replace(file: &Path, bytes: &[u8]) -> Result<(), Failure> {
    if let Ok(existing) = std::fs::symlink_metadata(file)
        && !existing.is_file()
    {
        return Err(Failure::file(file)(std::io::Error::other(
            "exists and is not a regular file: use another name",
        )));
    }
    vp_common::files::replace(file, bytes).map_err(Failure::file(file))
}

fn inspect(screen: &Screen, file: &Path) -> Exit {
    let saved = read(file)?;

    let output = json!({
        "cluster": saved.header.cluster,
        "cluster_id": saved.header.cluster_id,
        "revision": saved.header.index,
        "saved_unix_ms": saved.header.saved_unix_ms,
        "apply_version": saved.state.apply_version,
        "coordinators": saved.state.coordinators.slots.len(),
        "nodes": saved.state.nodes.len(),
        "slots": saved.state.slots.len(),
        "bytes": saved.bytes.len(),
    });

    let keys = [
        "cluster_id",
        "revision",
        "saved",
        "apply_version",
        "coordinators",
        "nodes",
        "slots",
        "bytes",
    ];
    let lines = keys.map(|key| match key {
        "saved" => format!("{key:<14} {}\n", moment(saved.header.saved_unix_ms)),
        _ => format!("{key:<14} {}\n", output[key].to_string().trim_matches('"')),
    });
    view::show(screen, &output, &lines.concat())
}

/// Uploads the snapshot, and then starts a new incarnation of the cluster with one conditional
/// write. The new incarnation refuses all members of the old one.
async fn restore(
    context: &Context,
    cluster: &Cluster,
    screen: &Screen,
    file: &Path,
    cluster_name: &str,
    all_gone: bool,
) -> Exit {
    let saved = read(file)?;
    if saved.header.cluster != cluster_name {
        return Err(Failure::Usage(format!(
            "the snapshot belongs to cluster '{}', but --confirm has '{cluster_name}'",
            saved.header.cluster
        )));
    }
    match cluster.status().await {
        Ok(status) => check_restore_is_safe(&status)?,
        Err(DeployError::Unreachable { .. }) if all_gone => {}
        Err(DeployError::Unreachable { tried }) => {
            return Err(Failure::with_advice(
                format!("no coordinator answers ({tried}), so it is not known whether one leads"),
                "run this where they can be reached; \
                 if all of them are terminated, add --all-gone",
            ));
        }
        // A coordinator that refuses this caller may still lead.
        Err(refusal) => return Err(refusal.into()),
    }

    let revision = saved.header.index;
    let ClusterStore { objects: store, bucket } = context.cluster_store().await?;
    if !saved.write_draft(&store, &bucket).await? {
        return Err(Failure::with_advice(
            "a coordinator or another operator has just changed the cluster record",
            "check `vpctl status`, and try again unless somebody else is restoring the cluster",
        ));
    }

    let output = json!({"cluster": cluster_name, "revision": revision});
    let text = format!("{cluster_name} restarts from revision {revision}\n");
    view::show(screen, &output, &text)?;
    screen.note(
        "running coordinators restart within seconds, and lost ones are replaced; \
         `vpctl status --watch` shows the progress",
    );
    Ok(0)
}

fn check_restore_is_safe(status: &ClusterStatus) -> Result<(), Failure> {
    if let Some(leader) = status.leader {
        return Err(Failure::with_advice(
            format!("coordinator {leader} leads: a restore would lose acknowledged changes"),
            "`vpctl status` shows what is wrong; \
             a restore is for clusters without a majority of their coordinators",
        ));
    }
    Ok(())
}

fn read(file: &Path) -> Result<SnapshotFile, Failure> {
    let bytes = std::fs::read(file).map_err(Failure::file(file))?;
    SnapshotFile::parse(bytes).map_err(|reason| to_failure(file, reason))
}

fn to_failure(file: &Path, reason: impl ToString) -> Failure {
    Failure::malformed(format!("the snapshot {}", file.display()), reason)
}
