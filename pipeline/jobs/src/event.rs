//! S3's events, which reach the Lambdas as bodies of SQS messages.

use aws_lambda_events::event::s3::{S3Event, S3EventRecord};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;

/// The SQS messages of one invocation of a Lambda. `aws_lambda_events` has such a type
/// too, but it needs 21 more crates.
#[derive(Debug, Deserialize)]
pub struct Batch {
    #[serde(rename = "Records")]
    pub messages: Vec<Message>,
}

#[derive(Debug, Deserialize)]
pub struct Message {
    #[serde(rename = "messageId")]
    pub id: String,
    pub body: String,
    attributes: Value,
}

impl Message {
    /// Returns how often SQS has delivered the message, including this time.
    pub fn deliveries(&self) -> u32 {
        let count = self.attributes["ApproximateReceiveCount"].as_str();
        count.and_then(|count| count.parse().ok()).unwrap_or(1)
    }
}

/// An object whose creation S3 has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    pub bucket: String,
    pub key: String,
}

/// Parses an event into the objects that it reports. S3's test event reports none, and a key that
/// is not UTF-8 is left out.
pub fn objects(body: &str) -> Vec<Created> {
    let event: S3Event = serde_json::from_str(body).unwrap_or_default();
    let to_object = |S3EventRecord { s3, .. }| {
        Some(Created { bucket: s3.bucket.name?, key: decode_key(&s3.object.key?)? })
    };
    event.records.into_iter().filter_map(to_object).collect()
}

/// Builds the event for a new object, so that a lost event can be sent again.
pub fn body(bucket: &str, key: &str) -> String {
    let mut event = S3Event::default();
    let mut record = S3EventRecord::default();
    record.s3.bucket.name = Some(bucket.to_owned());
    record.s3.object.key = Some(utf8_percent_encode(key, NON_ALPHANUMERIC).to_string());
    event.records.push(record);
    serde_json::to_string(&event).unwrap_or_default()
}

/// S3 form-encodes the keys in events: `+` is a space, and `%XX` is a byte.
fn decode_key(encoded: &str) -> Option<String> {
    let encoded = encoded.replace('+', " ");
    percent_decode_str(&encoded).decode_utf8().ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_spaces_plus_unicode_and_dots_is_decoded() {
        assert_eq!(decode_key("a+b%2Bc/%C3%A4..%2F..%2Fx.mp4").unwrap(), "a b+c/ä../../x.mp4");
        assert_eq!(decode_key("%ff"), None);
    }

    #[test]
    fn only_events_name_objects() {
        let object = Created { bucket: "b".into(), key: "a +ä/1".into() };
        assert_eq!(objects(&body("b", &object.key)), [object]);
        for other in [r#"{"Event": "s3:TestEvent"}"#, r#"{"Records": [7]}"#, "no JSON"] {
            assert_eq!(objects(other), [], "{other}");
        }
    }
}
