//! The part of systemd's D-Bus API that the agent uses: org.freedesktop.systemd1(5).

use nix::libc;
use nix::sys::signal::Signal;
use zbus::proxy::CacheProperties;
use zbus::{Connection, OwnedObjectPath, Result, Variant, proxy};

use crate::supervisor::{End, Limits};

#[proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    fn load_unit(&self, name: &str) -> Result<OwnedObjectPath>;
}

#[proxy(interface = "org.freedesktop.systemd1.Unit", default_service = "org.freedesktop.systemd1")]
trait Unit {
    fn restart(&self, mode: &str) -> Result<OwnedObjectPath>;
    fn stop(&self, mode: &str) -> Result<OwnedObjectPath>;
    #[zbus(name = "Ref")]
    fn add_reference(&self) -> Result<()>;
    fn kill(&self, whom: &str, signal: i32) -> Result<()>;
    fn set_properties(&self, runtime: bool, properties: &[(&str, Variant<'_>)]) -> Result<()>;
    #[zbus(property)]
    fn active_state(&self) -> Result<String>;
    #[zbus(property)]
    fn job(&self) -> Result<(u32, OwnedObjectPath)>;
}

#[proxy(
    interface = "org.freedesktop.systemd1.Service",
    default_service = "org.freedesktop.systemd1"
)]
trait MainProcess {
    #[zbus(property, name = "MainPID")]
    fn main_pid(&self) -> Result<u32>;
    #[zbus(property)]
    fn exec_main_code(&self) -> Result<i32>;
    #[zbus(property)]
    fn exec_main_status(&self) -> Result<i32>;
}

#[derive(PartialEq, Eq)]
pub enum State {
    Running {
        pid: i32,
    },
    /// It starts or stops, or a job for that is queued.
    Changing,
    Ended,
}

/// One service unit. `restart` and `stop` return when systemd has queued the job.
pub struct Service {
    unit: UnitProxy<'static>,
    process: MainProcessProxy<'static>,
}

impl Service {
    pub async fn load(bus: &Connection, name: String) -> Result<Self> {
        let path = ManagerProxy::new(bus).await?.load_unit(&name).await?;
        // A cache would get old, because systemd reports changes only to subscribers.
        let unit = UnitProxy::builder(bus).cache_properties(CacheProperties::No);
        let process = MainProcessProxy::builder(bus).cache_properties(CacheProperties::No);
        Ok(Self {
            unit: unit.path(path.clone()).build().await?,
            process: process.path(path).build().await?,
        })
    }

    /// systemd unloads a unit that ends without a failure, and forgets its exit code. This prevents
    /// that until the connection is closed.
    pub async fn keep_loaded(&self) -> Result<()> {
        self.unit.add_reference().await
    }

    /// The limits are valid until the next boot.
    pub async fn set_limits(&self, limits: Limits, nice: i32) -> Result<()> {
        // Niceness counts only within a control group. This is the same share between groups: the
        // default weight is 100, and one step of niceness is a factor of 1.25 (sched(7)).
        let weight = (100.0 / 1.25_f64.powi(nice)).ceil() as u64;
        let properties = [
            ("CPUWeight", weight),
            ("CPUQuotaPerSecUSec", u64::from(limits.vcpus) * 1_000_000),
            ("MemoryMax", limits.memory_mib << 20),
        ];
        self.unit.set_properties(true, &properties.map(|(name, value)| (name, value.into()))).await
    }

    pub async fn restart(&self) -> Result<()> {
        self.unit.restart("replace").await.map(drop)
    }

    pub async fn stop(&self) -> Result<()> {
        self.unit.stop("replace").await.map(drop)
    }

    /// Sends SIGKILL to all processes, and any other signal to the first one.
    pub async fn signal(&self, signal: Signal) -> Result<()> {
        self.unit.kill(if signal == Signal::SIGKILL { "all" } else { "main" }, signal as i32).await
    }

    pub async fn state(&self) -> Result<State> {
        // A unit whose start is only queued is still inactive.
        if self.unit.job().await?.0 != 0 {
            return Ok(State::Changing);
        }
        Ok(match self.unit.active_state().await?.as_str() {
            "active" => State::Running { pid: self.process.main_pid().await? as i32 },
            "inactive" | "failed" => State::Ended,
            _ => State::Changing,
        })
    }

    /// Returns how the first process ended.
    pub async fn end(&self) -> Result<End> {
        let status = self.process.exec_main_status().await?;
        Ok(match self.process.exec_main_code().await? {
            libc::CLD_EXITED => End::Exited(status),
            libc::CLD_KILLED | libc::CLD_DUMPED => {
                Signal::try_from(status).map_or(End::Unknown, End::Killed)
            }
            _ => End::Unknown,
        })
    }
}
