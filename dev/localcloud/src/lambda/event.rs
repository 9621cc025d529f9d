//! S3 events in AWS's format, from the S3 server's webhook or from a listing.
//!
//! The S3 server sends keys unencoded, ETags in quotes and a bucket ARN with the key.
//! Queues get the format of AWS: form-encoded keys, tags without quotes, a growing sequencer.

use serde_json::{Value, json};
use vp_common::clock::rfc3339;

/// One version of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub bucket: String,
    /// Key, not encoded.
    pub key: String,
    /// ETag, no quotes.
    pub etag: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    pub object: Object,
    /// Size, bytes.
    pub size: u64,
    /// How it was created, e.g. `Put`, `CompleteMultipartUpload`.
    pub how: String,
    pub at_unix_ms: u64,
}

/// A key as in S3 events: form-encoded, except `/`.
pub fn encode_key(key: &str) -> String {
    form_urlencoded::byte_serialize(key.as_bytes()).collect::<String>().replace("%2F", "/")
}

impl Created {
    /// The event in AWS's format (version 2.1).
    pub fn payload(&self, region: &str) -> Value {
        json!({
            "Records": [{
                "eventVersion": "2.1",
                "eventSource": "aws:s3",
                "awsRegion": region,
                "eventTime": rfc3339(self.at_unix_ms),
                "eventName": format!("ObjectCreated:{}", self.how),
                "userIdentity": {"principalId": "vp"},
                "requestParameters": {"sourceIPAddress": "127.0.0.1"},
                "responseElements": {"x-amz-request-id": "", "x-amz-id-2": ""},
                "s3": {
                    "s3SchemaVersion": "1.0",
                    "configurationId": "vp",
                    "bucket": {
                        "name": self.object.bucket,
                        "ownerIdentity": {"principalId": "vp"},
                        "arn": format!("arn:aws:s3:::{}", self.object.bucket),
                    },
                    "object": {
                        "key": encode_key(&self.object.key),
                        "size": self.size,
                        "eTag": self.object.etag,
                        "sequencer": format!("{:016X}", self.at_unix_ms),
                    },
                },
            }],
        })
    }

    /// The created objects in a webhook's body; other events (deletions, the test event) are
    /// ignored.
    pub fn from_webhook(body: &Value, now_unix_ms: u64) -> Result<Vec<Self>, String> {
        if body["Event"] == "s3:TestEvent" {
            return Ok(Vec::new());
        }
        let records = body["Records"].as_array().ok_or("no Records: not an S3 event")?;
        let mut created = Vec::new();
        for record in records {
            let text = |pointer: &str| record.pointer(pointer).and_then(Value::as_str);
            let name = text("/eventName").ok_or("a record without eventName")?;
            let Some((_, how)) = name.split_once("ObjectCreated:") else { continue };
            let bucket = text("/s3/bucket/name").ok_or("a record without s3.bucket.name")?;
            let key = text("/s3/object/key").ok_or("a record without s3.object.key")?;
            let etag = text("/s3/object/eTag").unwrap_or_default().trim_matches('"');
            let size = record["s3"]["object"]["size"].as_u64().unwrap_or_default();
            let object = Object { bucket: bucket.into(), key: key.into(), etag: etag.into() };
            created.push(Self { object, size, how: how.to_owned(), at_unix_ms: now_unix_ms });
        }
        Ok(created)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_encoded_as_aws_encodes_them() {
        assert_eq!(encode_key("a b+c/ä..%41.mp4"), "a+b%2Bc/%C3%A4..%2541.mp4");
    }

    #[test]
    fn only_created_objects_of_a_webhook_become_events() {
        let record = |name: &str| {
            json!({
                "eventName": name,
                "s3": {
                    "bucket": {"name": "b"},
                    "object": {"key": "a b", "eTag": "\"e\"", "size": 3},
                },
            })
        };
        let body =
            json!({"Records": [record("s3:ObjectCreated:Put"), record("s3:ObjectRemoved:Delete")]});
        let created = Created::from_webhook(&body, 5).unwrap();
        assert_eq!(
            created,
            [Created {
                object: Object { bucket: "b".into(), key: "a b".into(), etag: "e".into() },
                size: 3,
                how: "Put".into(),
                at_unix_ms: 5
            }]
        );
        let payload = created[0].payload("us-east-1");
        assert_eq!(vp_jobs::event::objects(&payload.to_string())[0].key, "a b");
        assert_eq!(payload.pointer("/Records/0/s3/object/key").unwrap(), "a+b");
        assert_eq!(Created::from_webhook(&json!({"Event": "s3:TestEvent"}), 5).unwrap(), []);
        assert!(Created::from_webhook(&json!({}), 5).is_err());
    }
}
