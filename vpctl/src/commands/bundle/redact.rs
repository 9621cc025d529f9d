//! Removes what looks like a secret. vp logs none on purpose, but it also runs programs of others.

use regex::Regex;
use serde_json::Value;

/// Each match is replaced, apart from its first group.
const PATTERNS: [&str; 10] = [
    // A value whose name gives it away, in JSON, a query string, a setting or a header.
    concat!(
        r"((?i-u:password|passphrase|secret|token|signature|credential|digest|(?:access|api)_?key)",
        r#"\\?["']?\s*[=:]\s*)(?:\\?"[^"]*"|'[^']*'|[^\s"'&,]+)"#
    ),
    r#"((?i-u:authorization|cookie)\\?"?\s*[=:]\s*|Bearer |requirepass |masterauth ).+"#,
    // A password in a URL.
    r"(://[^\s/:@]*:)[^\s/@]+@",
    // The path of a URL outside the cluster, because that is the secret of most webhooks.
    r#"(https?://[\w.-]+\.[a-z]{2,}(?::\d+)?/)[^\s"')]+"#,
    // Generated passwords and stream keys. The ids of jobs and instances are shorter.
    r"()[0-9a-f]{24,}",
    // The secret of a share link.
    r"(/(?:shared|watch)/\w+/)[\w-]+",
    // API tokens, which are `USER~SECRET`.
    r"(~)[\w-]{32,}",
    // Keys of 32 bytes or more in Base64.
    r"()[A-Za-z0-9+/]{42,}=",
    // A private key, whether it is in one text or has been split into lines.
    r"(?s)(BEGIN [A-Z ]*PRIVATE KEY-+).+",
    r"(?m)^(\s*)[A-Za-z0-9+/_-]{40,}$",
];

pub struct Redactor {
    patterns: Vec<Regex>,
}

impl Redactor {
    pub fn new() -> Result<Self, regex::Error> {
        Ok(Self { patterns: PATTERNS.into_iter().map(Regex::new).collect::<Result<_, _>>()? })
    }

    pub fn redact(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for pattern in &self.patterns {
            text = pattern.replace_all(&text, "${1}[redacted]").into_owned();
        }
        text
    }

    /// Redacts each string by itself, so that the JSON stays valid.
    pub fn redact_json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.redact(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.redact_json(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.redact_json(field)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use vp_pki::SealingKey;

    use super::*;

    #[test]
    fn a_secret_is_recognised_by_its_context() {
        let redactor = Redactor::new().unwrap();
        for text in [
            r#"{"client_secret": "two hunter2"}"#,
            "AWS_SECRET_ACCESS_KEY=hunter2",
            "GET /a.mp4?X-Amz-Signature=hunter2&x=1",
            "GET /api/shared/0123456789abcdef0123/hunter2/files/a.mp4",
            "Authorization: Basic hunter2",
            "redis://default:hunter2@10.0.0.1",
            "no answer from https://hooks.example.com/services/hunter2",
        ] {
            assert!(!redactor.redact(text).contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn a_generated_secret_is_recognised_by_its_shape() {
        let redactor = Redactor::new().unwrap();
        let key = SealingKey::generate().unwrap();
        for secret in [key.to_base64(), key.derive_password("redis")] {
            assert_eq!(redactor.redact(&format!("got {secret}.")), "got [redacted].");
        }

        let pem = key.derive_private_key("a");
        let body = pem.lines().nth(1).unwrap();
        assert_eq!(redactor.redact(body), "[redacted]");
        assert!(!redactor.redact(&format!("{pem:?}")).contains(body));
    }

    #[test]
    fn ids_keys_and_addresses_are_kept() {
        let text = "job=0123456789abcdef0123 on i-0123456789abcdef0 key=\"snapshots/a\" \
                    https://10.20.1.5:6443/api at org.apache.spark.Worker(Worker.scala:1)";
        assert_eq!(Redactor::new().unwrap().redact(text), text);
    }
}
