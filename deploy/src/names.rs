//! The names that `cluster.yaml` gives to buckets and groups.

use vp_config::user_data::Buckets;

/// The number of zones. Each has one coordinator.
pub const ZONES: u8 = 3;

/// Leaves room for account and region in a bucket's name, which has at most 63 characters.
const MAX_NAME: usize = 26;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// Also the name of the stack.
    pub cluster: String,
    pub account: String,
    pub region: String,
}

impl Names {
    /// Why a cluster cannot have this name; `None` if it can.
    pub fn refusal(name: &str) -> Option<String> {
        let is_name = (2..=MAX_NAME).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
            && name.starts_with(|c: char| c.is_ascii_lowercase())
            && !name.ends_with('-');
        (!is_name).then(|| {
            format!(
                "{name:?} is no valid name: 2 to {MAX_NAME} lowercase letters, digits and hyphens \
                 are allowed, beginning with a letter"
            )
        })
    }

    /// Names of buckets are unique among all accounts.
    pub fn buckets(&self) -> Buckets {
        let Self { cluster, account, region } = self;
        let name = |purpose| format!("{cluster}-{purpose}-{account}-{region}");
        Buckets { uploads: name("uploads"), results: name("results"), cluster: name("cluster") }
    }

    /// In the order of the zones.
    pub fn coordinator_groups(&self) -> Vec<String> {
        self.in_each_zone("coordinator")
    }

    /// In the order of the zones.
    pub fn core_groups(&self) -> Vec<String> {
        self.in_each_zone("core")
    }

    pub fn workers_group(&self) -> String {
        format!("{}-workers", self.cluster)
    }

    pub(crate) fn all_groups(&self) -> Vec<String> {
        [self.coordinator_groups(), self.core_groups(), vec![self.workers_group()]].concat()
    }

    fn in_each_zone(&self, group: &str) -> Vec<String> {
        (1..=ZONES).map(|zone| format!("{}-{group}-{zone}", self.cluster)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_name_fits_into_the_name_of_a_bucket() {
        let cluster = "a".repeat(MAX_NAME);
        assert_eq!(Names::refusal(&cluster), None);
        assert!(Names::refusal(&format!("{cluster}a")).is_some());
        let names = Names { cluster, account: "1".repeat(12), region: "ap-southeast-7".into() };
        assert!(names.buckets().uploads.len() <= 63);
    }
}
