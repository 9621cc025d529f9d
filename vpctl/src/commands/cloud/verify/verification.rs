//! What the checks of one run share, and what they must undo.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;
use vp_common::with_causes;
use vp_deploy::Release;
use vp_deploy::cluster::{Client, Cluster, new_request_id};
use vp_deploy::rollout::Cloud;
use vp_jobs::JobId;
use vp_proto::v1::ScaleGroupRequest;

use crate::arguments::VerifyArguments;
use crate::failure::Failure;
use crate::terminal::{Screen, start_spinner};

pub const WORKERS: &str = "workers";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Something that should work already gets this long, which is enough for an election or for a
/// load balancer's health checks.
pub const GRACE_PERIOD: Duration = Duration::from_secs(120);

/// What a check has observed, or why it has failed.
pub type CheckResult = Result<String, Failure>;

pub struct Verification<'a> {
    pub cloud: &'a Cloud,
    pub cluster: Cluster,
    pub screen: Screen,
    pub sample: PathBuf,
    pub has_live: bool,
    pub has_ssh: bool,
    /// The limit for each wait for instances or for a job.
    pub timeout: Duration,
    pub undo: Undo,
}

/// What the current check may have changed.
#[derive(Default)]
pub struct Undo {
    pub original_workers: Cell<Option<Bounds>>,
    pub open_job: Cell<Option<JobId>>,
    pub has_user: Cell<bool>,
}

impl<'a> Verification<'a> {
    /// Fails if no cluster is deployed.
    pub async fn connect(
        cloud: &'a Cloud,
        release: &Release,
        screen: &Screen,
        options: &VerifyArguments,
    ) -> Result<Self, Failure> {
        let cluster = cloud.connect_to_cluster().await?;
        let settings = cloud.deployment.read_settings().await?;
        Ok(Self {
            cloud,
            cluster,
            screen: screen.for_step(),
            sample: release.sample(),
            has_live: settings.as_ref().is_some_and(|settings| settings.has_live()),
            has_ssh: settings.is_some_and(|settings| settings.ssh_key.is_some()),
            timeout: Duration::from_secs(options.timeout),
            undo: Undo::default(),
        })
    }

    pub fn grace_period(&self) -> Duration {
        self.timeout.min(GRACE_PERIOD)
    }

    /// Repeats `attempt` until it succeeds or the time is up, and shows its errors as progress.
    pub async fn retry<T>(
        &self,
        step: &str,
        limit: Duration,
        attempt: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        let bar = start_spinner(&format!("{step}:"));
        loop {
            let problem = match attempt().await {
                Ok(value) => return Ok(value),
                Err(failure) => with_causes(&failure),
            };
            if started.elapsed() >= limit {
                return fail(format!("{step}, after {} s: {problem}", limit.as_secs()));
            }
            self.screen.show_progress(&bar, &format!("    {step}: "), &problem);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

pub fn fail<T>(problem: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Check(problem.into()))
}

/// The smallest and the largest number of workers.
#[derive(Clone, Copy)]
pub struct Bounds {
    pub min: u32,
    pub max: u32,
}

impl Bounds {
    pub async fn apply(self, cluster: &Cluster) -> Result<(), Failure> {
        let request = ScaleGroupRequest {
            group: WORKERS.to_owned(),
            min: Some(self.min),
            max: Some(self.max),
            request_id: new_request_id(),
        };
        cluster.call_leader("scale", Client::scale_group, request).await?;
        Ok(())
    }

    pub fn to_command(self) -> String {
        format!("vpctl scale workers --min {} --max {}", self.min, self.max)
    }
}
