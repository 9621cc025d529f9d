//! The prefixes and KMS keys that batches may reach: their rules in `config.yaml`, and their
//! parameters in the template.

use std::collections::BTreeMap;

use vp_jobs::location::{BatchAccess, Location};

/// The template has parameters for this many sources, and for as many destinations.
pub(crate) const MAX_BATCH_PREFIXES: usize = 5;
/// The template has parameters for this many KMS keys.
pub(crate) const MAX_BATCH_KMS_KEYS: usize = 5;
/// This keeps the workers' policy below IAM's limit of 10,240 characters.
const MAX_URL_LENGTH: usize = 200;

/// Checks the list of sources or of destinations, and returns advice about the first wrong entry.
pub(crate) fn validate(urls: &[String], cluster: &str, region: &str) -> Result<(), String> {
    if urls.len() > MAX_BATCH_PREFIXES {
        return Err(format!("list at most {MAX_BATCH_PREFIXES} prefixes"));
    }

    for url in urls {
        let Location { bucket, .. } = url.parse().map_err(|error| format!("{url}: {error}"))?;
        // IAM would take these characters for wildcards and variables.
        if url.contains(['*', '?', '$']) || !url.is_ascii() || url.len() > MAX_URL_LENGTH {
            return Err(format!(
                "{url}: name a prefix of up to {MAX_URL_LENGTH} ASCII characters without *, ? and $"
            ));
        }

        let has_purpose = |purpose| bucket.starts_with(&format!("{cluster}-{purpose}-"));
        if ["uploads", "results", "cluster"].into_iter().any(has_purpose)
            && bucket.ends_with(region)
        {
            return Err(format!("{url}: name a bucket of your own, not one of the cluster"));
        }
    }
    Ok(())
}

/// Checks the list of KMS keys, and returns advice about the first wrong entry.
pub(crate) fn validate_kms_keys(arns: &[String], region: &str) -> Result<(), String> {
    if arns.len() > MAX_BATCH_KMS_KEYS {
        return Err(format!("list at most {MAX_BATCH_KMS_KEYS} keys"));
    }

    let Some(wrong_arn) = arns.iter().find(|arn| !is_key_arn(arn, region)) else { return Ok(()) };
    Err(format!("{wrong_arn}: write arn:aws:kms:{region}:ACCOUNT:key/ID, not an alias"))
}

/// IAM does not resolve an alias, and S3 uses only the keys of its own region.
fn is_key_arn(arn: &str, region: &str) -> bool {
    let account_and_id = arn.strip_prefix(&format!("arn:aws:kms:{region}:"));
    let Some((account, id)) = account_and_id.and_then(|rest| rest.split_once(":key/")) else {
        return false;
    };

    let is_account = account.len() == 12 && account.chars().all(|c| c.is_ascii_digit());
    let is_id = !id.is_empty() && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_account && is_id
}

pub(crate) fn name_kms_key_parameters() -> impl Iterator<Item = String> {
    (1..=MAX_BATCH_KMS_KEYS).map(|number| format!("KmsKey{number}"))
}

/// Names the parameters for the bucket and the prefix of each `Source` or `Destination`.
fn name_parameters(kind: &str) -> impl Iterator<Item = [String; 2]> {
    (1..=MAX_BATCH_PREFIXES)
        .map(move |number| ["Bucket", "Prefix"].map(|part| format!("{kind}{part}{number}")))
}

/// The parameters of unused entries are empty.
pub(crate) fn to_parameters(access: &BatchAccess) -> BTreeMap<String, String> {
    let unused = Location { bucket: String::new(), prefix: String::new() };
    let mut parameters = BTreeMap::new();
    for (kind, locations) in [("Source", &access.sources), ("Destination", &access.destinations)] {
        for (index, names) in name_parameters(kind).enumerate() {
            let Location { bucket, prefix } = locations.get(index).unwrap_or(&unused).clone();
            parameters.extend(names.into_iter().zip([bucket, prefix]));
        }
    }
    parameters
}

pub(crate) fn from_parameters(parameters: &BTreeMap<String, String>) -> BatchAccess {
    let read_location = |names: [String; 2]| {
        let [bucket, prefix] = names.map(|name| parameters.get(&name).cloned().unwrap_or_default());
        (!bucket.is_empty()).then_some(Location { bucket, prefix })
    };
    BatchAccess {
        sources: name_parameters("Source").filter_map(read_location).collect(),
        destinations: name_parameters("Destination").filter_map(read_location).collect(),
    }
}
