//! The client of S3 against a server that keeps versions.

use std::{fs, net::TcpStream, path::Path, process::Command, time::Duration};

use anyhow::ensure;
use vp_aws::{Endpoints, Session, s3::ObjectStore};
use vp_system_tests::wait_until;
use vp_testkit::{program::Program, s3::KEY};

const OBJECT: &str = "originals/job/000000000";

fn start_server(address: &str, directory: &Path) -> anyhow::Result<Program> {
    let buckets = directory.join("s3");
    let versions = directory.join("versions");
    fs::create_dir(&buckets)?;
    fs::create_dir(&versions)?;

    let mut command = Command::new(vp_testkit::components().join("bin/versitygw"));
    command.args(["--port", address, "posix", "--versioning-dir"]).arg(versions).arg(buckets);
    command.env("ROOT_ACCESS_KEY", KEY.0).env("ROOT_SECRET_KEY", KEY.1);
    let server = Program::start(command, &directory.join("s3.log"))?;
    wait_until("S3 listens", Duration::from_secs(60), || Ok(Some(TcpStream::connect(address)?)))?;
    Ok(server)
}

/// Only the stack does this in a cluster, so the client has no method for it.
fn enable_versioning(bucket_url: &str) -> anyhow::Result<()> {
    let body = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let mut curl = Command::new("curl");
    curl.args(["--fail-with-body", "--noproxy", "*", "--request", "PUT", "--data", body]);
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{}:{}", KEY.0, KEY.1)]);
    curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    let output = curl.arg(format!("{bucket_url}?versioning=")).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_object_is_read_in_part_and_erased_without_a_trace() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let address = format!("{}:7070", vp_testkit::address(vp_testkit::next_subnet(), 2));
    let _server = start_server(&address, directory.path())?;
    let endpoints = Endpoints {
        s3_endpoint_url: Some(format!("http://{address}")),
        credentials: Some((KEY.0.into(), KEY.1.into())),
        ..Endpoints::default()
    };
    let store = ObjectStore::new(&Session::load(endpoints).await);
    store.create_bucket("plain").await?;
    store.create_bucket("versioned").await?;
    enable_versioning(&format!("http://{address}/versioned"))?;
    assert!(store.is_versioned("versioned").await?);

    for bucket in ["plain", "versioned"] {
        store.put(bucket, "empty", "".into(), "text/plain").await?;
        store.put(bucket, OBJECT, "frames".into(), "text/plain").await?;
        assert_eq!(store.find_prefix(bucket, "empty", 2).await?, Some("".into()));
        assert_eq!(store.find_prefix(bucket, OBJECT, 2).await?, Some("fr".into()));
        assert_eq!(store.find_prefix(bucket, OBJECT, 99).await?, Some("frames".into()));

        for _attempt in 0..2 {
            store.erase(bucket, OBJECT).await?;
            assert_eq!(store.find_prefix(bucket, OBJECT, 2).await?, None);
            assert!(store.read_history(bucket, OBJECT).await?.versions.is_empty(), "{bucket}");
        }
    }
    Ok(())
}
