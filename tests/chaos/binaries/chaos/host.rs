//! What a binary under test runs on: a wall clock that can jump, power that can fail, and
//! connections to the coordinators that can be cut or slow. The binaries are unchanged: preloaded
//! libraries change the clock, and redirect the connections to proxies.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use vp_chaos::MEMBERS;
use vp_chaos::coordinators::address_of;
use vp_chaos::region::Region;
use vp_common::ports::COORDINATOR_PORT;
use vp_testkit::proxy::{Flow, Proxy};

/// Libraries for `LD_PRELOAD`.
#[derive(Clone, Debug)]
pub struct Preload {
    /// Built from `preload/faults.c`.
    pub faults: PathBuf,
    /// A killed binary loses what it has not synced (`vp_testkit::lossy`).
    pub lossy: PathBuf,
}

pub struct Host {
    preload: Preload,
    /// The offset of the wall clock, for `VP_CLOCK`.
    clock: PathBuf,
    /// A proxy for each coordinator.
    links: Vec<Proxy>,
    /// The addresses of coordinators with those of their proxies, for `VP_VIA`.
    via: String,
}

impl Host {
    /// Its proxies listen in `subnet` of the region.
    pub async fn new(
        preload: &Preload,
        directory: &Path,
        region: &Region,
        subnet: u8,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let clock = directory.join("clock");
        fs::write(&clock, 0_i64.to_ne_bytes())?;
        let mut links = Vec::new();
        let mut via = String::new();
        for number in 1..=MEMBERS as u8 {
            let target = address_of(region, number);
            let proxy = region.address(subnet, number);
            let at = |address: Ipv4Addr| SocketAddr::from((address, COORDINATOR_PORT));
            links.push(Proxy::start(at(proxy), at(target)).await?);
            via += &format!("{target}={proxy} ");
        }
        Ok(Self { preload: preload.clone(), clock, links, via })
    }

    /// The environment variables of a binary on this host.
    pub fn environment(&self) -> Vec<(String, String)> {
        vec![
            ("LD_PRELOAD".to_owned(), self.preload.faults.display().to_string()),
            ("VP_CLOCK".to_owned(), self.clock.display().to_string()),
            ("VP_VIA".to_owned(), self.via.clone()),
        ]
    }

    /// Additional variables for a binary whose power fails before its disk changes for the
    /// `change`th time.
    pub fn power_cut(&self, change: u64) -> Vec<(String, String)> {
        let Preload { faults, lossy } = &self.preload;
        let mut variables = vec![
            ("LD_PRELOAD".to_owned(), format!("{}:{}", lossy.display(), faults.display())),
            ("VP_LOSSY_DIES_AT".to_owned(), change.to_string()),
        ];
        // Set by people to check that lost writes are noticed (docs/internals/testing.md).
        let unsynced = "VP_LOSSY_NO_FDATASYNC";
        variables.extend(std::env::var(unsynced).map(|value| (unsynced.to_owned(), value)));
        variables
    }

    /// Sets the wall clock to the real time plus `seconds`, which may be negative.
    pub fn set_clock(&self, seconds: i64) -> anyhow::Result<()> {
        // In place, because the binary has the file mapped.
        let file = fs::OpenOptions::new().write(true).open(&self.clock)?;
        Ok(file.write_all_at(&seconds.to_ne_bytes(), 0)?)
    }

    /// Sets what passes to each coordinator, by its index, and back.
    pub fn set_links(&self, flows: impl Fn(usize) -> (Flow, Flow)) {
        for (member, link) in self.links.iter().enumerate() {
            let (to, from) = flows(member);
            link.set(to, from);
        }
    }

    /// Breaks all connections to coordinators.
    pub fn reset_links(&self) {
        self.links.iter().for_each(Proxy::reset);
    }
}
