//! The instance manager (instance_manager): starts and terminates the instances that the control
//! API lists. It boots each instance once, and confirms a termination only when no process of the
//! instance is left. `mode` implements instances. The instance manager's only state is on their
//! disks.
//!
//! ```text
//! control API --list, once a second--> manager --> disk, volumes, IMDS
//!                                             --> mode: cgroup --> instance-init (PID 1) --> boot
//! control API <-----"terminated"------ manager <-- mode: PID 1's pidfd: no process is left
//! ```

pub mod cgroup;
pub mod config;
pub mod devices;
pub mod disk;
pub mod imds;
pub mod launcher;
pub mod machines;
mod mode;
pub mod processes;
mod subreaper;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tracing::{info, warn};

use config::Config;
use disk::Disk;
use imds::Imds;
use launcher::{Launcher, Listed};
use machines::Machines;
use mode::Mode;
use processes::Processes;

/// Interval between two requests to the control API.
const EVERY: Duration = Duration::from_secs(1);

/// Runs the instance manager for the region in `state`.
pub async fn run(state: &Path) -> anyhow::Result<()> {
    let config: Config = crate::read_json(&state.join("instance-manager.json"))?;
    let _lock = lock(state)?;
    let config = &config;
    match &config.machines {
        Some(image) => run_with(state, config, Machines { state, config, image }).await,
        None => run_with(state, config, Processes { state, config }).await,
    }
}

async fn run_with<M: Mode>(state: &Path, config: &Config, mode: M) -> anyhow::Result<()> {
    let mut instance_manager = InstanceManager {
        launcher: Launcher::new(&config.endpoint_url),
        state: state.to_path_buf(),
        config: config.clone(),
        mode,
        services: BTreeMap::new(),
        logged_ends: BTreeSet::new(),
    };
    info!(state = %state.display(), "instance manager started");
    let mut tick = tokio::time::interval(EVERY);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut reachable = true;
    loop {
        tick.tick().await;
        match instance_manager.launcher.instances().await {
            Ok(listed) => {
                if !reachable {
                    info!("control api answers again");
                }
                reachable = true;
                instance_manager.reconcile(listed).await;
            }
            Err(error) => {
                if reachable {
                    warn!(error = format!("{error:#}"), "control api does not answer");
                }
                reachable = false;
            }
        }
    }
}

/// One instance manager per state directory; the lock ends with the process.
fn lock(state: &Path) -> anyhow::Result<std::fs::File> {
    let path = state.join("instance-manager.lock");
    let file = std::fs::File::create(&path).with_context(|| path.display().to_string())?;
    file.try_lock()
        .with_context(|| format!("another instance manager runs on {}", state.display()))?;
    Ok(file)
}

struct InstanceManager<M> {
    launcher: Launcher,
    state: PathBuf,
    config: Config,
    mode: M,
    services: BTreeMap<String, Imds>,
    /// Instances whose unexpected end was logged.
    logged_ends: BTreeSet<String>,
}

impl<M: Mode> InstanceManager<M> {
    async fn reconcile(&mut self, listed: Vec<Listed>) {
        for instance in &listed {
            if !matches!(instance.state.as_str(), "pending" | "running") {
                self.services.remove(&instance.id);
            } else if let Err(error) = self.update(instance).await {
                warn!(instance = instance.id, error = format!("{error:#}"), "instance not updated");
            }
        }
        let ending = listed.iter().filter(|instance| instance.state == "shutting-down");
        let work = ending.map(async |instance| (&instance.id, self.terminate(instance).await));
        for (instance, result) in futures::future::join_all(work).await {
            match result.map_err(|error| format!("{error:#}")) {
                Ok(()) => info!(instance, "instance terminated"),
                Err(error) => warn!(instance, error, "instance not terminated"),
            }
        }
    }

    /// Updates metadata, firewall and volumes, and boots the instance if it was never booted.
    async fn update(&mut self, instance: &Listed) -> anyhow::Result<()> {
        let disk = Disk::of(&self.state, &instance.id);
        disk.prepare()?;
        let Listed { id, address, zone, .. } = instance;
        if let Some(service) = self.services.get(id) {
            service.update(instance);
        } else {
            let listen = self.mode.metadata(instance);
            let service = Imds::serve(self.config.clone(), instance.clone(), &listen).await?;
            self.services.insert(id.clone(), service);
        }
        if let Some(script) = &instance.firewall {
            self.mode.set_firewall(&disk, script).await?;
        }
        self.mode.set_volumes(&self.state, &disk, &instance.volumes).await?;
        let Some(init) = disk.init()? else {
            self.mode.boot(&disk, instance).await?;
            info!(instance = id, address, zone, "instance booted");
            return Ok(());
        };
        if !crate::process::alive(&init) && self.logged_ends.insert(id.clone()) {
            info!(instance = id, "instance ended by itself; EC2 still shows it as running");
        }
        Ok(())
    }

    /// Kills the instance and frees its volumes before confirming the termination to the control
    /// API.
    async fn terminate(&self, instance: &Listed) -> anyhow::Result<()> {
        let disk = Disk::of(&self.state, &instance.id);
        disk.prepare()?;
        // An instance that was never booted must not be booted later.
        if disk.init()?.is_none() {
            disk.mark_never_boot()?;
        }
        self.mode.terminate(&disk, instance).await?;
        self.mode.set_volumes(&self.state, &disk, &[]).await?;
        self.launcher.confirm_terminated(&instance.id).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};

    use axum::extract::{Path as UrlPath, State};

    use super::*;
    use crate::process::RecordedProcess;

    type Calls = Arc<Mutex<Vec<String>>>;

    /// A mode without instances that records the calls.
    #[derive(Default)]
    struct RecordingMode {
        calls: Calls,
        /// An instance that cannot be killed.
        stuck: AtomicBool,
    }

    impl Mode for RecordingMode {
        fn metadata(&self, _: &Listed) -> String {
            "127.0.0.1:0".to_owned()
        }

        async fn boot(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
            self.calls.lock().unwrap().push(format!("boot {}", instance.id));
            disk.mark_booted(RecordedProcess { pid: 1, start_time: 0, boot_id: 0 }).map(|_| ())
        }

        async fn terminate(&self, disk: &Disk, instance: &Listed) -> anyhow::Result<()> {
            let marked = disk.init()?.is_some();
            self.calls.lock().unwrap().push(format!("terminate {}, marked: {marked}", instance.id));
            anyhow::ensure!(!self.stuck.load(Ordering::SeqCst), "it cannot be killed");
            Ok(())
        }
    }

    /// A control API that records confirmed terminations, together with the mode's calls.
    async fn control_api(calls: Calls) -> String {
        async fn confirmed(State(calls): State<Calls>, UrlPath(instance): UrlPath<String>) {
            calls.lock().unwrap().push(format!("confirmed {instance}"));
        }
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let router = axum::Router::new()
            .route("/_instance_manager/instances/{id}/terminated", axum::routing::post(confirmed))
            .with_state(calls);
        tokio::spawn(async move { axum::serve(listener, router).await });
        endpoint
    }

    async fn instance_manager(state: &Path) -> InstanceManager<RecordingMode> {
        vp_pki::install_provider();
        let mode = RecordingMode::default();
        let config = Config {
            name: "test".to_owned(),
            aws_region: "eu-central-1".to_owned(),
            endpoint_url: control_api(mode.calls.clone()).await,
            network: 20,
            machines: None,
            is_strict: false,
        };
        InstanceManager {
            launcher: Launcher::new(&config.endpoint_url),
            state: state.to_path_buf(),
            config,
            mode,
            services: BTreeMap::new(),
            logged_ends: BTreeSet::new(),
        }
    }

    fn listed(state: &str) -> Vec<Listed> {
        vec![Listed {
            id: "i-1".to_owned(),
            state: state.to_owned(),
            image: "ami-1".to_owned(),
            instance_type: "t3.small".to_owned(),
            zone: "eu-central-1a".to_owned(),
            address: "127.0.0.1".to_owned(),
            hop_limit: 1,
            ..Listed::default()
        }]
    }

    #[tokio::test]
    async fn a_termination_is_confirmed_only_when_nothing_of_the_instance_is_left() {
        let state = tempfile::tempdir().unwrap();
        let mut instance_manager = instance_manager(state.path()).await;
        instance_manager.reconcile(listed("running")).await;
        instance_manager.mode.stuck.store(true, Ordering::SeqCst);
        instance_manager.reconcile(listed("shutting-down")).await;
        assert_eq!(
            *instance_manager.mode.calls.lock().unwrap(),
            ["boot i-1", "terminate i-1, marked: true"]
        );
        instance_manager.mode.stuck.store(false, Ordering::SeqCst);
        instance_manager.reconcile(listed("shutting-down")).await;
        assert_eq!(
            instance_manager.mode.calls.lock().unwrap()[2..],
            ["terminate i-1, marked: true", "confirmed i-1"]
        );
    }

    #[tokio::test]
    async fn an_instance_that_is_terminated_before_its_boot_never_boots() {
        let state = tempfile::tempdir().unwrap();
        let mut instance_manager = instance_manager(state.path()).await;
        instance_manager.reconcile(listed("shutting-down")).await;
        instance_manager.reconcile(listed("running")).await;
        assert_eq!(
            *instance_manager.mode.calls.lock().unwrap(),
            ["terminate i-1, marked: true", "confirmed i-1"]
        );
    }
}
