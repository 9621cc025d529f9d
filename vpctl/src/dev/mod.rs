//! Local regions. Only this directory and `commands/dev/` use the emulator, `vp-localcloud`.
//! Without the feature `dev`, `disabled.rs` takes its place.

pub mod selection;

use vp_localcloud::process::{self, Held};
use vp_localcloud::region::{Region, RegionError, check_confinement};
use vp_pki::Rank;

use crate::arguments::ContextArguments;
use crate::failure::{EXIT_FAILED, EXIT_USAGE, Failure};
use crate::region::{LocalInstance, LocalRegion, NoRegion};

/// Reads the record of the region that the flags or the environment select.
pub fn find_region(flags: &ContextArguments) -> Result<LocalRegion, NoRegion> {
    let state = selection::find_state_directory(flags)?;
    let region = Region::open(&state).map_err(|error| match error {
        RegionError::Absent(path) => {
            NoRegion::Absent(format!("no local region in {}", path.display()))
        }
        other => NoRegion::Unreadable(other.to_string()),
    })?;

    let record = region.record();
    if record.is_stopped() {
        return Err(NoRegion::Stopped(record.name.clone()));
    }
    check_confinement().map_err(|refusal| NoRegion::Refused(refusal.to_string()))?;

    Ok(LocalRegion {
        state,
        coordinators: record.coordinators.clone(),
        admin_certificate: region.operator(Rank::Admin),
        endpoints: record.endpoints(),
        buckets: record.names().buckets(),
        first_user: record.first_user.clone(),
        kubernetes_address: region.kubernetes_address(),
    })
}

/// Sends SIGKILL to an instance's PID 1, which ends all its processes. EC2 still reports the
/// instance as running.
pub async fn kill_instance(region: &LocalRegion, id: &str) -> Result<(), Failure> {
    let not_running = || {
        Failure::with_advice(
            format!("{id} has no running process here"),
            "`vpctl dev status` lists the instances",
        )
    };
    let instances = Region::open(&region.state)?.status().await.instances;
    let instance = instances.iter().find(|instance| instance.id == id && instance.alive);
    let pid = instance.and_then(|instance| instance.pid).ok_or_else(not_running)?;

    let to_failure = |source| Failure::File { path: format!("process {pid}"), source };
    let record = process::record(pid).ok_or_else(not_running)?;
    let process = Held::adopt(&record).map_err(to_failure)?.ok_or_else(not_running)?;
    process.kill().map_err(to_failure)?;
    Ok(())
}

/// Gives an instance a spot interruption notice. The region terminates it two minutes later.
pub async fn send_spot_notice(region: &LocalRegion, id: &str) -> Result<(), Failure> {
    Ok(Region::open(&region.state)?.interrupt(id).await?)
}

/// Lists the instances of the group `workers`, or none if the region does not respond.
pub async fn list_workers(region: &LocalRegion) -> Vec<LocalInstance> {
    let Ok(region) = Region::open(&region.state) else { return Vec::new() };
    let workers_group = region.record().names().workers_group();
    let instances = region.status().await.instances;
    instances
        .into_iter()
        .filter(|instance| instance.group.as_ref() == Some(&workers_group))
        .map(|instance| LocalInstance { id: instance.id, is_running: instance.state == "running" })
        .collect()
}

impl From<RegionError> for Failure {
    fn from(error: RegionError) -> Self {
        let exit_code = match error {
            RegionError::Invalid(_) | RegionError::Spec(_) => EXIT_USAGE,
            _ => EXIT_FAILED,
        };
        Self::Region { problem: vp_common::with_causes(&error), advice: advise(&error), exit_code }
    }
}

fn advise(error: &RegionError) -> Option<&'static str> {
    let advice = match error {
        RegionError::Malformed { .. } => {
            "`vpctl dev down` removes what is left of the region, also without its record"
        }
        RegionError::Spec(_) => "docs/reference/spec.md shows a spec with its keys",
        RegionError::Other(_) | RegionError::Deploy(_) => {
            "`vpctl dev status` shows what runs, `vpctl dev logs` its output; \
             the same command continues from where it stopped"
        }
        _ => return None,
    };
    Some(advice)
}
