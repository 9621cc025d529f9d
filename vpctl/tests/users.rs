//! Tests `vpctl user` with a real S3 server. web/tests/records.test.ts checks what the web app
//! does with these records.

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vp_common::clock::unix_ms;

use crate::{run, store::Store};

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_removed_user_keeps_the_name_and_tokens_end_with_the_password() {
    let store = Store::start().await;
    let user = |arguments: &[&str], code, errors: &[&str]| {
        run(store.vpctl().args(["-o", "json", "user"]).args(arguments), code, errors)
    };
    let streams = |arguments: &[&str], code, errors: &[&str]| {
        run(
            store.vpctl().args(["-o", "json", "streams", "--owner", "ada"]).args(arguments),
            code,
            errors,
        )
    };
    let read = async |key: &str| -> Value {
        store.objects.read("cluster", key).await.unwrap().expect("the record exists")
    };
    let tokens = async || store.objects.list("cluster", "web/api-tokens/ada/").await.unwrap();

    user(&["add", "../ada"], 64, &[]);
    user(&["add", "ada", "--keep-days", "7"], 0, &[]);
    user(&["token", "ada", "--days", "2"], 0, &[]);
    let expires = read(&tokens().await[0].key).await["expires_unix_ms"].as_u64().unwrap();
    assert_eq!((expires - unix_ms()).div_ceil(24 * 3600 * 1000), 2);

    let live_ingest = json!({"rtmp": "rtmp://host:1935", "srt": "srt://host:8890"});
    store.objects.write_once("cluster", "web/live-ingest.json", &live_ingest).await.unwrap();
    streams(&["create", "talk"], 0, &[]);
    user(&["add", "ada"], 1, &["exists already", "vpctl user password ada"]);
    assert_eq!(tokens().await.len(), 1);
    user(&["password", "adda"], 1, &["does not exist"]);
    user(&["password", "ada"], 0, &["share links and stream keys"]);
    assert!(streams(&["list"], 0, &[]).contains("Replace the key"));
    streams(&["replace-key", "talk"], 0, &[]);
    assert!(!streams(&["list"], 0, &[]).contains("Replace the key"));
    assert!(tokens().await.is_empty());

    user(&["token", "ada"], 0, &[]);
    assert_eq!(read(&tokens().await[0].key).await["epoch"], 1);
    let stream = "web/streams/ada/0123456789ab";
    store.objects.put("cluster", stream, "{}".into(), "application/json").await.unwrap();
    user(&["remove", "ada", "--delete-videos"], 0, &[]);
    assert!(tokens().await.is_empty());
    assert!(store.objects.find("cluster", stream).await.unwrap().is_none());
    let record = read("web/users/ada.json").await;
    assert_eq!(record["removed"], json!({"delete_videos": true}));
    assert_eq!((&record["keep_days"], &record["epoch"]), (&json!(7), &json!(2)));
    let listed: Value = serde_json::from_str(&user(&["list"], 0, &[])).unwrap();
    assert_eq!(listed, json!([{"user": "ada", "admin": false, "removed": true}]));
    for command in ["add", "password", "token"] {
        user(&[command, "ada"], 1, &["vpctl user restore ada"]);
    }
    streams(&["create", "talk"], 1, &["vpctl user restore ada"]);

    user(&["restore", "ada"], 0, &[]);
    let identity = "https://id.example 42";
    user(&["set", "ada", "--openid", identity], 0, &[]);
    let record = read("web/users/ada.json").await;
    assert_eq!((record.get("removed"), &record["oidc"]), (None, &json!(identity)));
    let key = format!("web/identities/{}.json", hex::encode(Sha256::digest(identity)));
    assert_eq!(read(&key).await, json!({"user": "ada"}));
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn an_administrator_stays_one_until_demoted() {
    let store = Store::start().await;
    let user = |arguments: &[&str]| {
        run(store.vpctl().args(["-o", "json", "user"]).args(arguments), 0, &[])
    };

    for (arguments, is_admin) in [
        (&["add", "ada", "--admin"][..], true),
        (&["password", "ada"], true),
        (&["set", "ada", "--keep-days", "7"], true),
        (&["set", "ada", "--admin", "false"], false),
        (&["set", "ada", "--admin", "true"], true),
    ] {
        user(arguments);
        let listed: Value = serde_json::from_str(&user(&["list"])).unwrap();
        assert_eq!(listed[0]["admin"], is_admin, "{arguments:?}");
    }
}

#[tokio::test]
#[ignore = "needs the S3 server: run make test"]
async fn a_new_password_can_keep_the_stream_keys_that_a_token_has_made() {
    let store = Store::start().await;
    let vpctl = |arguments: &str| run(store.vpctl().args(arguments.split(' ')), 0, &[]);
    let tokens = async || store.objects.list("cluster", "web/api-tokens/ada/").await.unwrap();
    vpctl("user add ada");
    vpctl("user token ada");

    let token_key = tokens().await.remove(0).key;
    let stream = json!({
        "name": "talk", "key_sha256": "", "srt_passphrase": "", "created_unix_ms": 1,
        "grant": {"epoch": 0, "token": token_key.rsplit('/').next()},
    });
    store.objects.write_once("cluster", "web/streams/ada/0123456789ab", &stream).await.unwrap();

    for (option, is_revoked) in
        [(" --keep-links", false), (" --keep-links", false), ("", true), (" --keep-links", true)]
    {
        vpctl(&format!("user password ada{option}"));
        assert!(tokens().await.is_empty());
        let streams = vpctl("streams list --owner ada");
        assert!(streams.contains("talk"), "{streams}");
        assert_eq!(streams.contains("Replace the key"), is_revoked, "{streams}");
    }
}
