//! Runs the cases that `web/tests/job-rules.test.ts` runs too.

use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};
use vp_aws::s3::ObjectHead;
use vp_jobs::JobId;
use vp_jobs::records::{Metadata, Submitted};

use super::actions::is_retry;
use super::job::{Job, Records};
use super::submission::{describe_upload, encode_metadata, to_key_name};

fn load<T: DeserializeOwned>(name: &str) -> T {
    let text = include_str!("../../../../tests/cases/jobs.json");
    from_value(serde_json::from_str::<Value>(text).unwrap()[name].take()).unwrap()
}

#[test]
fn the_key_and_the_metadata_of_an_upload_determine_its_job() {
    for case in load::<Vec<Value>>("uploads") {
        let key = case["key"].as_str().unwrap();
        let metadata = from_value(case["metadata"].clone()).unwrap();
        let head = ObjectHead { etag: "abc".into(), size: 3, metadata, content_type: None };
        let submitted = Submitted { submitted_unix_ms: 5, ..describe_upload("up", key, head) };
        let records = Records { submitted: Some(submitted.clone()), ..Records::default() };
        let Job { job, owner, file, .. } = Job::from_records(&submitted.job, records);

        let markers = submitted.markers();
        let actual = json!({
            "job": job, "owner": owner, "file": file, "is_retry": is_retry(key), "markers": markers
        });
        assert_eq!(actual, case["expected"]);
    }
}

#[test]
fn the_records_of_a_job_determine_its_state() {
    let id = JobId::default();
    for case in load::<Vec<Value>>("states") {
        let build = |name: &str| {
            let state = &case[name];
            json!({"job": id, "state": state, "generation": 1, "closed_unix_ms": 9})
        };
        let records = Records {
            is_planned: case["is_planned"] == true,
            result: from_value(build("result")).ok(),
            closed: from_value(build("closed")).ok(),
            ..Records::default()
        };
        assert_eq!(json!(Job::from_records(&id, records).state), case["state"], "{case}");
    }
}

#[test]
fn a_key_has_no_characters_that_need_encoding() {
    for (name, key_name) in load::<Vec<(String, String)>>("key_names") {
        assert_eq!(to_key_name(&name), key_name);
    }
    let longest = "x".repeat(load("max_key_name_length"));
    assert_eq!(to_key_name(&format!("a{longest}")), longest);
}

#[test]
fn broadcasts_imports_and_the_items_of_batches_have_derived_ids() {
    for (owner, stream, unix_ms, id) in load::<Vec<(String, String, u64, JobId)>>("broadcast_ids") {
        assert_eq!(JobId::from_broadcast(&owner, &stream, unix_ms), id);
    }
    for (owner, request, id) in load::<Vec<(String, String, JobId)>>("import_ids") {
        assert_eq!(JobId::from_import(&owner, &request), id);
    }
    for (batch, number, id) in load::<Vec<(String, u64, JobId)>>("batch_ids") {
        assert_eq!(JobId::from_batch(&batch, number), id);
    }
}

#[test]
fn metadata_passes_through_a_header_unchanged() {
    for (metadata, header) in load::<Vec<(Metadata, String)>>("metadata") {
        assert_eq!(encode_metadata(&metadata), header);
        let entries = [(vp_jobs::keys::CALLER_METADATA.to_owned(), header)].into();
        let head = ObjectHead { etag: "a".into(), size: 1, metadata: entries, content_type: None };
        assert_eq!(describe_upload("up", "a.mp4", head).metadata, metadata);
    }
}
