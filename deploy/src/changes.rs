//! What differs between two deployments, in the words of `config.yaml`. No I/O.

use serde::Serialize;

use crate::Wanted;

/// The addresses of the coordinators and the safety of leases depend on these.
const FIXED: [&str; 3] = ["network", "lease_ms", "kubernetes"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    pub what: String,
    /// `None`: the cluster is new.
    pub from: Option<String>,
    pub to: String,
}

impl Change {
    pub fn new(what: &str, from: Option<&str>, to: &str) -> Self {
        Self { what: what.to_owned(), from: from.map(str::to_owned), to: to.to_owned() }
    }

    /// Whether a cluster that runs cannot make this change.
    pub fn needs_down(&self) -> bool {
        FIXED.contains(&self.what.as_str())
    }

    pub fn replaces_instances(&self) -> bool {
        self.what.ends_with(" type") || self.what.ends_with(" image")
    }
}

/// Keys of one type differ only in their ends.
fn abbreviated(key: &str) -> String {
    format!("…{}", key.get(key.len().saturating_sub(12)..).unwrap_or_default())
}

impl Wanted {
    /// Without `before`, lists all settings.
    pub fn changes(&self, before: Option<&Self>) -> Vec<Change> {
        let before = before.map(Self::settings).unwrap_or_default();
        let change = |(what, to): (String, String)| {
            let from = before.iter().find(|(name, _)| *name == what).map(|(_, from)| from);
            (from != Some(&to)).then(|| Change { what, from: from.cloned(), to })
        };
        self.settings().into_iter().filter_map(change).collect()
    }

    fn settings(&self) -> Vec<(String, String)> {
        let or_none = |value: &Option<String>| value.as_deref().unwrap_or("none").to_owned();
        let number = |value: Option<u32>| value.map_or("default".to_owned(), |n| n.to_string());
        let mut all = Vec::new();
        for (name, launch) in &self.launches {
            all.push((format!("{name} type"), launch.instance_type.clone()));
            all.push((format!("{name} image"), launch.image.clone()));
            let Some(group) = self.spec.groups.get(*name) else { continue };
            let mut size = format!("{} to {}", group.min, group.max);
            size.extend(group.spot.then_some(", spot"));
            let times = [group.target_s, group.idle_s, group.timeout_s];
            for (key, value) in ["target_s", "idle_s", "timeout_s"].into_iter().zip(times) {
                size.extend(value.map(|value| format!(", {key} {value}")));
            }
            all.push((format!("{name} size"), size));
        }
        let count = self.spec.roles.get("zookeeper").copied().unwrap_or_default();
        let [min, pref, max] = [count.min, count.pref, count.max].map(number);
        let others = [
            ("zookeeper", format!("min {min}, pref {pref}, max {max}")),
            ("kubernetes", self.spec.roles.contains_key("kubelet").to_string()),
            ("live", self.has_live().to_string()),
            ("functions", self.functions.clone()),
            ("operators", self.operators.clone()),
            ("certificate", or_none(&self.certificate)),
            ("iam_role", or_none(&self.role)),
            ("ssh key", or_none(&self.ssh_key.as_deref().map(abbreviated))),
            ("zones", self.zones.join(", ")),
            ("network", format!("{}.{}", self.network[0], self.network[1])),
            ("lease_ms", self.lease_ms.to_string()),
            ("kafka_max_mb", self.kafka_max_mb.to_string()),
        ];
        all.extend(others.map(|(what, value)| (what.to_owned(), value)));
        all
    }
}
