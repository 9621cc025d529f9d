//! The names of a slot's systemd units.

use crate::slot::Slot;

/// These roles change the machine's network and start containers. All others have their own user.
const ROOT_ROLES: [&str; 4] = ["containerd", "flannel", "kube-proxy", "kubelet"];

pub fn needs_root(slot: &Slot) -> bool {
    ROOT_ROLES.contains(&slot.role())
}

pub fn role_unit(slot: &Slot) -> String {
    let template = if needs_root(slot) { "vp-root-role" } else { "vp-role" };
    format!("{template}@{slot}.service")
}

/// Where volumes are directories, this unit does not exist, and counts as ended.
pub fn volume_unit(slot: &Slot) -> String {
    format!("vp-volume@{slot}.service")
}

pub fn watchdog_unit(slot: &Slot) -> String {
    format!("vp-watchdog@{slot}.service")
}
