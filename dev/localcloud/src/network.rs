//! The addresses of one region: loopback addresses if instances are processes, or a bridge with its
//! own network if they are machines.

use std::fmt;
use std::net::Ipv4Addr;

use tokio::process::Command;

/// One region's network. Zone Z (from 1) has the addresses `P.N.Z.0/24`, the region's services
/// `P.N.0.2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    /// N.
    pub number: u8,
    /// Instances are machines: the prefix P is 10, not 127.
    pub machines: bool,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/16", self.address(0, 0))
    }
}

impl Network {
    /// `P.N.zone.host`.
    pub fn address(self, zone: u8, host: u8) -> Ipv4Addr {
        let [first, second] = self.prefix();
        Ipv4Addr::new(first, second, zone, host)
    }

    /// `P.N`.
    pub fn prefix(self) -> [u8; 2] {
        [if self.machines { 10 } else { 127 }, self.number]
    }

    /// Where the region's services listen.
    pub fn services(self) -> String {
        self.address(0, 2).to_string()
    }

    /// Name of the bridge that connects the machines.
    pub fn bridge(self) -> String {
        format!("vp{}", self.number)
    }

    /// Creates the bridge with the services' address, if instances are machines. True if it is new.
    pub(crate) async fn make_bridge(self, region: &str) -> anyhow::Result<bool> {
        let bridge = self.bridge();
        if !self.machines || ip(&["link", "show", &bridge]).await.is_ok() {
            return Ok(false);
        }
        let address = format!("{}/16", self.services());
        ip(&["link", "add", &bridge, "type", "bridge"]).await?;
        ip(&["address", "add", &address, "dev", &bridge]).await?;
        ip(&["link", "set", &bridge, "up", "alias", region]).await?;
        Ok(true)
    }

    /// Removes the bridge, unless another region has taken the network while this one was stopped.
    pub(crate) async fn remove_bridge(self, region: &str) -> anyhow::Result<()> {
        let bridge = self.bridge();
        if !self.machines || ip(&["link", "show", &bridge]).await.is_err() {
            return Ok(());
        }
        let alias = std::fs::read_to_string(format!("/sys/class/net/{bridge}/ifalias"));
        if alias.is_ok_and(|owner| !["", region].contains(&owner.trim())) {
            return Ok(());
        }

        // The kernel may keep a machine's link for minutes, while a connection still has data to
        // send.
        let links = std::fs::read_dir(format!("/sys/class/net/{bridge}/brif"));
        for link in links.into_iter().flatten().flatten() {
            // Ignores errors: the kernel may have just removed the link.
            let _ = ip(&["link", "delete", &link.file_name().to_string_lossy()]).await;
        }
        ip(&["link", "delete", &bridge]).await
    }
}

/// Runs iproute2's `ip`.
///
/// # Errors
/// Contains its error output.
pub(crate) async fn ip(arguments: &[&str]) -> anyhow::Result<()> {
    crate::output_of(Command::new("ip").args(arguments)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_have_addresses_that_other_machines_can_reach() {
        let network = |machines| Network { number: 20, machines };
        assert_eq!(
            (network(false).services(), network(false).to_string()),
            ("127.20.0.2".into(), "127.20.0.0/16".into())
        );
        assert_eq!(
            (network(true).address(3, 10), network(true).to_string()),
            (Ipv4Addr::new(10, 20, 3, 10), "10.20.0.0/16".into())
        );
    }
}
