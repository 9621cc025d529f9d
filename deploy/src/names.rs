//! The names that `cluster.yaml.j2` gives to buckets and groups.

use vp_common::user_data::Buckets;

/// The number of zones. Each has one coordinator.
pub const ZONES: u8 = 3;

/// This leaves room for account and region in a bucket's name, which has at most 63 characters.
const MAX_NAME_LENGTH: usize = 26;

/// What identifies a cluster. The names of its resources are derived from this.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// The cluster's name, which is also that of its stack.
    pub cluster: String,
    pub account: String,
    pub region: String,
}

impl Names {
    /// Checks the name of a cluster.
    ///
    /// # Errors
    /// Returns a sentence that says which names are allowed.
    pub fn validate(name: &str) -> Result<(), String> {
        let is_name = (2..=MAX_NAME_LENGTH).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
            && name.starts_with(|c: char| c.is_ascii_lowercase())
            && !name.ends_with('-');
        if is_name {
            return Ok(());
        }
        Err(format!(
            "{name:?} is not a valid name: 2 to {MAX_NAME_LENGTH} lowercase letters, digits and \
             hyphens are allowed, beginning with a letter"
        ))
    }

    /// The names include account and region, because they must be unique across all of AWS.
    pub fn buckets(&self) -> Buckets {
        let Self { cluster, account, region } = self;
        let name = |purpose| format!("{cluster}-{purpose}-{account}-{region}");
        Buckets { uploads: name("uploads"), results: name("results"), cluster: name("cluster") }
    }

    /// Returns the coordinators' Auto Scaling groups, in the order of the zones.
    pub fn coordinator_groups(&self) -> Vec<String> {
        self.name_per_zone("coordinator")
    }

    /// Returns the core nodes' Auto Scaling groups, in the order of the zones.
    pub fn core_groups(&self) -> Vec<String> {
        self.name_per_zone("core")
    }

    pub fn workers_group(&self) -> String {
        format!("{}-workers", self.cluster)
    }

    pub(crate) fn all_groups(&self) -> Vec<String> {
        [self.coordinator_groups(), self.core_groups(), vec![self.workers_group()]].concat()
    }

    fn name_per_zone(&self, group: &str) -> Vec<String> {
        (1..=ZONES).map(|zone| format!("{}-{group}-{zone}", self.cluster)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_name_fits_into_the_name_of_a_bucket() {
        let cluster = "a".repeat(MAX_NAME_LENGTH);
        assert_eq!(Names::validate(&cluster), Ok(()));
        assert!(Names::validate(&format!("{cluster}a")).is_err());
        let names = Names { cluster, account: "1".repeat(12), region: "ap-southeast-7".into() };
        assert!(names.buckets().uploads.len() <= 63);
    }
}
