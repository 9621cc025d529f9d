//! The metadata service of an instance.

use reqwest::RequestBuilder;
use serde_json::Value;

use crate::fixture::{Fixture, until};

/// Status and body.
async fn answer(request: RequestBuilder) -> (u16, String) {
    let answer = request.send().await.unwrap();
    (answer.status().as_u16(), answer.text().await.unwrap())
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn metadata_needs_a_token_and_ends_with_its_instance() {
    let fixture = Fixture::up(1).await;
    let one = fixture.booted(1).await.remove(0);
    let http = vp_pki::http::client_builder().no_proxy().build().unwrap();
    let base = format!("http://{}:1338/latest", one.address);
    let get = async |path: &str, token: &str| {
        let request = http.get(format!("{base}/{path}"));
        answer(request.header("X-aws-ec2-metadata-token", token)).await
    };
    let new_token = async |seconds: &str| {
        let request = http.put(format!("{base}/api/token"));
        answer(request.header("X-aws-ec2-metadata-token-ttl-seconds", seconds)).await
    };

    assert_eq!(answer(http.get(format!("{base}/meta-data/instance-id"))).await.0, 401);
    assert_eq!(get("meta-data/instance-id", "made-up").await.0, 401);
    for seconds in ["0", "21601", "soon"] {
        assert_eq!(new_token(seconds).await.0, 400, "{seconds}");
    }
    let (status, token) = new_token("60").await;
    assert_eq!(status, 200);
    let expected = [
        ("meta-data/instance-id", &*one.id),
        ("meta-data/instance-type", "t3.small"),
        ("meta-data/placement/availability-zone", &*one.zone),
        ("meta-data/placement/region", "us-east-1"),
        ("meta-data/local-ipv4", &*one.address),
        ("meta-data/iam/security-credentials/", "vp"),
    ];
    for (path, body) in expected {
        assert_eq!(get(path, &token).await, (200, body.to_owned()), "{path}");
    }
    let credentials = get("meta-data/iam/security-credentials/vp", &token).await.1;
    let credentials: Value = serde_json::from_str(&credentials).unwrap();
    assert_eq!(credentials["AccessKeyId"], fixture.region.record().access_key_id);
    assert!(get("user-data", &token).await.1.contains("run: agent"));
    for path in ["meta-data/iam/security-credentials/other", "meta-data/spot/instance-action"] {
        assert_eq!(get(path, &token).await.0, 404, "{path}");
    }
    fixture.region.interrupt(&one.id).await.unwrap();
    let notice = until("the spot notice is served", async || {
        let (status, body) = get("meta-data/spot/instance-action", &token).await;
        (status == 200).then_some(body)
    });
    assert!(notice.await.contains("terminate"));

    fixture.compute.terminate(&one.id).await.unwrap();
    until("a terminated instance has no metadata", async || http.get(&base).send().await.err())
        .await;
}
