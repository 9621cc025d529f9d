//! Starts the checks of this coordinator, and reads what any instance reports about its own.

use vp_cluster::{Check, Doubt, Doubts, ExternalText, Need};
use vp_common::checks::{Checks, KAFKA, ROOT_DISK, S3, Target};
use vp_proto::v1;

use crate::settings::Settings;

/// A node has three checks, and one for each volume.
const MAX_CHECKS: usize = 32;
const MAX_NAME_BYTES: usize = 128;

pub fn start_checks(checks: &Checks, settings: &Settings) -> std::io::Result<()> {
    let aws = &settings.user_data.aws;
    let s3 = Target::for_s3(&aws.region, aws.s3_endpoint_url.as_deref());
    let disk = Target::Disk(settings.data.clone());
    checks.set_targets([(ROOT_DISK.to_owned(), disk), (S3.to_owned(), s3)].into());
    checks.start()
}

/// Bounds and converts a report, which a compromised worker may have written.
pub fn parse_doubts(reported: &[v1::Doubt]) -> Doubts {
    let mut doubts = Doubts::new();
    for v1::Doubt { check, failures, has_passed, error } in reported.iter().take(MAX_CHECKS) {
        let check = match check.as_str() {
            ROOT_DISK => Check::RootDisk,
            S3 => Check::Reach(Need::S3),
            KAFKA => Check::Reach(Need::Kafka),
            id if id.starts_with("vol-") && id.len() <= MAX_NAME_BYTES => Check::Volume(id.into()),
            _ => continue,
        };
        let error = ExternalText::new(error);
        doubts.insert(check, Doubt { failures: *failures, has_passed: *has_passed, error });
    }
    doubts
}
