//! The secrets of a cluster, and the operators' certificates that are issued from them.

use std::path::Path;

use vp_pki::authority::OPERATOR_LIFETIME;
use vp_pki::{Authority, Certificate, Credentials, Name, Rank, SealingKey};

use crate::error::DeployError;

/// Whether an operator's certificate has less than half of its lifetime left at the Unix time
/// `now_s`. The other half bridges an outage of AWS.
pub fn is_renewal_due(certificate: &Certificate, now_s: u64) -> bool {
    certificate.not_after < now_s + OPERATOR_LIFETIME.as_secs() / 2
}

/// The secrets from which all certificates and passwords of a cluster are derived.
pub struct Trust {
    pub authority: Authority,
    pub sealing_key: SealingKey,
}

impl Trust {
    /// Derives the same password that the leader gives to the role `redis`.
    pub fn redis_password(&self) -> String {
        self.sealing_key.derive_password("redis")
    }

    /// Makes sure that `directory` has a fresh certificate with the current roots, and returns
    /// whether it had to issue one. The audit log shows the operator as `name`.
    pub fn renew_operator(
        &self,
        rank: Rank,
        name: &str,
        directory: &Path,
    ) -> Result<bool, DeployError> {
        let now_s = vp_common::clock::unix_ms() / 1000;
        let owner = Name::operator(self.authority.cluster(), rank, name);
        let is_valid = |existing: Credentials| {
            let Ok(certificate) = existing.certificate() else { return false };
            existing.roots() == self.authority.hashes()
                && certificate.name == owner
                && !is_renewal_due(&certificate, now_s)
        };
        if Credentials::load(directory).is_ok_and(is_valid) {
            return Ok(false);
        }

        let path = directory.display().to_string();
        let credentials = self
            .authority
            .operator(rank, name, now_s)
            .map_err(|error| DeployError::unusable(&path, &error))?;
        credentials.save(directory).map_err(|error| DeployError::unusable(path, &error))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_replaced_after_six_hours_for_another_person_and_in_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let authority = Authority::create("dev").unwrap();
        let mut trust = Trust { authority, sealing_key: SealingKey::generate().unwrap() };
        let renew = |trust: &Trust| trust.renew_operator(Rank::Admin, "ada", path).unwrap();

        for (name, age_h, is_replaced) in [("ada", 5, false), ("ada", 7, true), ("bob", 0, true)] {
            let issued_s = vp_common::clock::unix_ms() / 1000 - age_h * 3600;
            trust.authority.operator(Rank::Admin, name, issued_s).unwrap().save(path).unwrap();
            assert_eq!(renew(&trust), is_replaced, "{name}, {age_h} h");
        }
        for _ in 0..3 {
            assert!(!renew(&trust));
            trust.authority = trust.authority.advance_rotation().unwrap();
            assert!(renew(&trust));
        }
    }
}
