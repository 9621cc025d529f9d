//! The tests of media use a directory in the place of S3, so both stores must behave alike.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::fs;

use vp_aws::s3::ObjectStore;
use vp_aws::{Endpoints, Session};
use vp_testkit::s3::{self, KEY};
use vp_transcode::Failure;
use vp_transcode::local::DirectoryStore;
use vp_transcode::store::Store;

const TEXT: &str = "text/plain";

async fn check_objects(store: &dyn Store) {
    let copy = tempfile::NamedTempFile::new().unwrap();
    assert_eq!(store.get("work/a").await.unwrap(), None);
    assert!(!store.download("work/a", copy.path()).await.unwrap());
    assert!(matches!(store.get_range("work/a", 0..1).await, Err(Failure::Broken(_))));

    assert!(store.put_if_absent("work/a", "first".into()).await.unwrap());
    assert!(!store.put_if_absent("work/a", "second".into()).await.unwrap());
    assert_eq!(store.get_range("work/a", 1..3).await.unwrap(), "ir");

    for key in ["work/b", "work/ab/c", "work/a"] {
        store.put(key, "third".into(), TEXT).await.unwrap();
    }
    assert!(store.download("work/a", copy.path()).await.unwrap());
    assert_eq!(fs::read(&copy).unwrap(), b"third");

    assert_eq!(store.list("work/a").await.unwrap(), ["work/a", "work/ab/c"]);
    store.delete_all("work/a").await.unwrap();
    assert_eq!(store.list("work/").await.unwrap(), ["work/b"]);
}

async fn check_multipart(store: &dyn Store) {
    let key = "results/large";
    let head = vec![1; 5 << 20];
    let id = store.begin_multipart(key, TEXT).await.unwrap();
    let second = store.put_part(key, &id, 1, "tail".into()).await.unwrap();
    let first = store.put_part(key, &id, 0, head.clone().into()).await.unwrap();
    assert_eq!(store.get(key).await.unwrap(), None);

    for _attempt in 0..2 {
        store.complete_multipart(key, &id, vec![first.clone(), second.clone()]).await.unwrap();
        assert!(store.get(key).await.unwrap().unwrap() == [&head[..], b"tail"].concat());
    }
}

#[tokio::test]
async fn a_directory_keeps_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    let store = DirectoryStore::new(directory.path());
    check_objects(&store).await;
    check_multipart(&store).await;
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn s3_keeps_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    let address = vp_testkit::address(vp_testkit::next_subnet(), 2);
    let _server = s3::start((address, 7070).into(), directory.path(), &["--quiet"]).unwrap();
    let endpoints = Endpoints {
        s3_endpoint_url: Some(format!("http://{address}:7070")),
        credentials: Some((KEY.0.into(), KEY.1.into())),
        ..Endpoints::default()
    };
    let client = ObjectStore::new(&Session::load(endpoints).await);
    client.create_bucket("bucket").await.unwrap();

    let store = vp_store::transcoder::create_transcoder(client.clone(), "bucket".into()).store;
    check_objects(&*store).await;
    check_multipart(&*store).await;

    store.put("clip", "frames".into(), TEXT).await.unwrap();
    let submitted = vp_store::jobs::identify(&client, "bucket", "clip").await.unwrap().unwrap();
    let upload = submitted.input.upload().unwrap();
    assert_eq!(store.read_upload(upload, 1..4).await.unwrap().unwrap(), "ram");
    store.put("clip", "replaced".into(), TEXT).await.unwrap();
    assert_eq!(store.read_upload(upload, 1..4).await.unwrap(), None);
}
