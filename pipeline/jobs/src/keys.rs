//! S3 keys, most in the results bucket, and the owner of an upload (`docs/contracts.md` §5).

use crate::ids::JobId;

/// Defines a function for each key, and the table from which other languages get theirs.
macro_rules! keys {
    ($(
        #[doc = $doc:literal] $name:ident($($argument:ident: $kind:ty),*) = $template:literal;
    )*) => {
        $(#[doc = $doc]
        pub fn $name($($argument: $kind),*) -> String {
            format!($template, $($argument = $argument),*)
        })*

        /// Name, description and template of each key.
        pub const TEMPLATES: &[[&str; 3]] = &[$([stringify!($name), $doc, $template]),*];
    };
}

keys! {
    /// Prefix of the records of a job.
    records(job: &JobId) = "jobs/{job}/";
    /// `Submitted`.
    submitted(job: &JobId) = "jobs/{job}/submitted.json";
    /// `Plan`.
    plan(job: &JobId) = "jobs/{job}/plan.json";
    /// `JobResult`.
    result(job: &JobId) = "jobs/{job}/result.json";
    /// Asks for the job's cancellation.
    cancel(job: &JobId) = "jobs/{job}/cancel.json";
    /// `Closed`.
    closed(job: &JobId) = "jobs/{job}/closed.json";
    /// Empty. It exists from the submission until the job is closed.
    open(job: &JobId) = "open/{job}";
    /// Empty. `rank` is 9999999999999 minus `submitted_unix_ms`: S3 lists the newest job first.
    newest(rank: u64, job: &JobId) = "newest/{rank}-{job}";
    /// Empty. The same for one owner, with the size of the upload.
    owned(owner: &str, rank: u64, job: &JobId, size: u64) = "owners/{owner}/{rank}-{job}-{size}";
    /// Empty. The same for a job that is done, with the size of all outputs.
    made(owner: &str, rank: u64, job: &JobId, size: u64) = "made/{owner}/{rank}-{job}-{size}";
    /// Prefix of an owner's keys `owned`.
    owned_by(owner: &str) = "owners/{owner}/";
    /// Prefix of an owner's keys `made`.
    made_for(owner: &str) = "made/{owner}/";
    /// `Manifest`.
    manifest(job: &JobId) = "results/{job}/manifest.json";
    /// A file of the result.
    output(job: &JobId, name: &str) = "results/{job}/{name}";
    /// Prefix of the intermediate files, which `publish` deletes.
    work(job: &JobId) = "work/{job}/";
    /// `Tasks`.
    tasks(job: &JobId) = "work/{job}/tasks.json";
    /// The container headers that tasks put before their bytes of the upload.
    headers(job: &JobId) = "work/{job}/headers";
    /// The value of the Kafka record with this number.
    block(job: &JobId, block: &str) = "work/{job}/in/{block}";
    /// A segment or another artifact of an output. `preview.m3u8` is a master playlist of them.
    artifact(job: &JobId, name: &str) = "work/{job}/out/{name}";
    /// What a task has made. It is written last, so it also says that the task is done.
    report(job: &JobId, task: &str) = "work/{job}/done/{task}";
    /// Says that a task of a range has failed, so the video is transcoded as a whole.
    fallback(job: &JobId) = "work/{job}/fallback.json";
    /// `Progress` of the task `whole`.
    progress(job: &JobId) = "work/{job}/progress.json";
    /// `Segment` of a broadcast. They are numbered from 0, without gaps.
    segment(job: &JobId, number: &str) = "work/{job}/segments/{number}";
    /// A PNG with this SHA-256. It expires 90 days after it was last written.
    watermark(owner: &str, sha256: &str) = "watermarks/{owner}/{sha256}";
    /// The recognizer or a model for captions: a tar archive with this SHA-256.
    archive(sha256: &str) = "captions/{sha256}";
    /// `Stream`, in the cluster's bucket.
    stream(owner: &str, stream: &str) = "web/streams/{owner}/{stream}";
    /// `Notice`, in the cluster's bucket.
    notice(owner: &str, stream: &str) = "web/notices/{owner}/{stream}";
    /// A user's record, in the cluster's bucket.
    user(name: &str) = "web/users/{name}.json";
    /// A token for scripts, by the hash of its secret, in the cluster's bucket.
    api_token(user: &str, sha256: &str) = "web/api-tokens/{user}/{sha256}";
    /// An owner's unfinished uploads, in the cluster's bucket.
    reservations(owner: &str) = "web/reservations/{owner}.json";
}

pub const JOBS: &str = "jobs/";
pub const OPEN: &str = "open/";
pub const NEWEST: &str = "newest/";
/// `Captions`. It exists while captions are on.
pub const CAPTIONS: &str = "captions/settings.json";
/// Prefix of all keys [`stream`].
pub const STREAMS: &str = "web/streams/";
/// `LiveIngest`, in the cluster's bucket.
pub const LIVE_INGEST: &str = "web/live-ingest.json";

/// The metadata of an upload that has its `Edits`, as JSON.
pub const EDITS_METADATA: &str = "vp-edits";

/// Owner of uploads whose key contains no owner.
pub const SHARED: &str = "shared";

/// The owner in an upload's key `OWNER/…`.
pub fn owner(upload_key: &str) -> &str {
    match upload_key.split_once('/') {
        Some((owner, _)) if !owner.is_empty() => owner,
        _ => SHARED,
    }
}

/// Whether an owner can have this name: letters, digits, `-`, `_`, and dots except at the ends.
pub fn is_owner(name: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    (1..=64).contains(&name.len())
        && name.bytes().all(plain)
        && !name.starts_with('.')
        && !name.ends_with('.')
}

/// JOB and NAME of a key `jobs/JOB/NAME`.
pub fn parse_record(key: &str) -> Option<(JobId, &str)> {
    let (job, name) = key.strip_prefix(JOBS)?.split_once('/')?;
    Some((job.parse().ok()?, name))
}

/// The job of a key [`open`] or [`newest`].
pub fn parse_marker(key: &str) -> Option<JobId> {
    key.rsplit(['/', '-']).next()?.parse().ok()
}

/// The job and the size in bytes of a key [`owned`] or [`made`].
pub fn parse_sized_marker(key: &str) -> Option<(JobId, u64)> {
    let (marker, size) = key.rsplit_once('-')?;
    Some((parse_marker(marker)?, size.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_the_first_part_of_a_key() {
        for (key, wanted) in [
            ("ada/1/clip.mp4", "ada"),
            ("ada/clip.mp4", "ada"),
            ("clip.mp4", SHARED),
            ("/clip.mp4", SHARED),
            ("", SHARED),
        ] {
            assert_eq!(owner(key), wanted, "{key}");
        }
    }

    #[test]
    fn an_owners_name_is_one_part_of_a_key_and_no_path() {
        for (name, good) in [
            ("ada", true),
            ("ada.l-1_x", true),
            ("", false),
            ("..", false),
            ("a/b", false),
            ("a b", false),
            ("ä", false),
        ] {
            assert_eq!(is_owner(name), good, "{name}");
        }
        assert!(!is_owner(&"x".repeat(65)));
    }

    #[test]
    fn a_record_key_gives_back_its_job_and_name() {
        let job = JobId::of("b", "k", "e", "r");
        assert_eq!(parse_record(&result(&job)), Some((job, "result.json")));
        for key in ["jobs/x/result.json", "results/aaaaaaaaaaaaaaaaaaaa/manifest.json", "jobs/", ""]
        {
            assert_eq!(parse_record(key), None, "{key}");
        }
    }
}
