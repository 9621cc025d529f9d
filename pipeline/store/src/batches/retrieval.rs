//! Estimates what S3 charges for reading sources from its colder storage classes
//! (docs/using/price.md).

use vp_aws::s3::Listed;
use vp_transcode::planning::Settings;

const BYTES_PER_GB: f64 = (1_u64 << 30) as f64;
/// Audio tasks also fetch the interleaved video. This was measured on a source of 136 s.
const READS_BY_WORKERS: f64 = 2.5;
/// `ingest`, `probe` and any trial each read a small file without an index, to find its keyframes.
const READS_BY_SCAN: f64 = 3.0;
/// The workers index a larger one in parts that overlap.
const READS_BY_INDEXING: f64 = 1.125;
const INDEXED_EXTENSIONS: [&str; 3] = ["m4v", "mov", "mp4"];

/// Whether S3 refuses to serve the object until it is restored.
pub fn is_archived(object: &Listed) -> bool {
    ["GLACIER", "DEEP_ARCHIVE"].contains(&object.storage_class.as_str()) && !object.is_restored
}

/// Estimates the fee for transcoding the object once, at the prices of us-east-1.
pub fn estimate_dollars(object: &Listed) -> f64 {
    let dollars_per_gb = match object.storage_class.as_str() {
        "STANDARD_IA" | "ONEZONE_IA" => 0.01,
        "GLACIER_IR" => 0.03,
        _ => 0.0,
    };

    let extension = object.key.rsplit('.').next().unwrap_or_default().to_lowercase();
    let has_index = INDEXED_EXTENSIONS.contains(&extension.as_str());
    let mut reads = READS_BY_WORKERS;
    if !has_index {
        let is_small = object.size <= Settings::default().scan_bytes;
        reads += if is_small { READS_BY_SCAN } else { READS_BY_INDEXING };
    }
    reads * dollars_per_gb * object.size as f64 / BYTES_PER_GB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_class_determines_the_fee_and_whether_an_object_can_be_read() {
        for (storage_class, is_restored, key, gb, cents, expects_archived) in [
            ("STANDARD", false, "a.mp4", 2, 0, false),
            ("", false, "a.mp4", 2, 0, false),
            ("STANDARD_IA", false, "a.mp4", 2, 5, false),
            ("GLACIER_IR", false, "a.MOV", 2, 15, false),
            ("GLACIER_IR", false, "a.ts", 2, 22, false),
            ("GLACIER_IR", false, "a.ts", 8, 87, false),
            ("GLACIER", false, "a.mp4", 2, 0, true),
            ("DEEP_ARCHIVE", false, "a.mp4", 2, 0, true),
            ("DEEP_ARCHIVE", true, "a.mp4", 2, 0, false),
        ] {
            let object = Listed {
                key: key.into(),
                size: gb << 30,
                storage_class: storage_class.into(),
                is_restored,
                ..Listed::default()
            };
            assert_eq!((100.0 * estimate_dollars(&object)).round() as u64, cents, "{object:?}");
            assert_eq!(is_archived(&object), expects_archived, "{object:?}");
        }
    }
}
