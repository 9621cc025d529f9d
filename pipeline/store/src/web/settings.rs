//! The settings that an operator writes with `vpctl web-settings`. The attributes of these types
//! form the schema against which every program validates them. An error quotes a field's comment.

use std::sync::LazyLock;

use bytes::Bytes;
use regex::Regex;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vp_aws::s3::StoreError;
use vp_input::text::find_pasting_trace;

use super::keys;
use crate::Error;
use crate::store::ClusterStore;

pub const GIGABYTE: u64 = 1_000_000_000;

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let options = SchemaSettings::default().with(|options| options.inline_subschemas = true);
    options.into_generator().into_root_schema_for::<WebSettings>()
});

/// The settings are an object whose fields are all optional.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebSettings {
    pub webhook: Option<WebhookSettings>,
    pub oidc: Option<OidcSettings>,
    #[serde(default)]
    pub limits: UserLimits,
}

/// This object says where the web app reports jobs that have ended or stalled.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookSettings {
    /// The URL must begin with `https://` or `http://`.
    #[schemars(url, pattern("^https?://"))]
    pub url: String,
    /// It has at least 24 bytes. Create one with `echo whsec_$(openssl rand -base64 32)`.
    #[schemars(pattern("^whsec_[A-Za-z0-9+/]{32,}={0,2}$"))]
    pub secret: String,
    /// Unless this is set, private and loopback addresses are refused.
    #[serde(default)]
    pub allow_private: bool,
}

/// This object describes the OpenID provider at which people can sign in.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcSettings {
    /// The URL must begin with `https://` or `http://`.
    #[schemars(url, pattern("^https?://"))]
    pub issuer: String,
    #[schemars(length(min = 1))]
    pub client_id: String,
    #[schemars(length(min = 1))]
    pub client_secret: String,
    /// The sign-in button shows this name.
    #[serde(default = "default_name")]
    #[schemars(length(min = 1))]
    pub name: String,
    /// This claim of the provider becomes the user name.
    #[serde(default = "default_user_claim")]
    #[schemars(length(min = 1))]
    pub user_claim: String,
    /// Members of these groups may sign in.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    pub groups: Vec<String>,
    #[serde(default = "default_groups_claim")]
    #[schemars(length(min = 1))]
    pub groups_claim: String,
    /// People with a verified email address in one of these domains may sign in.
    #[serde(default)]
    #[schemars(inner(length(min = 1)))]
    pub domains: Vec<String>,
    /// Some providers send the groups only for a scope of their own.
    #[serde(default = "default_scope")]
    #[schemars(length(min = 1))]
    pub scope: String,
}

fn default_name() -> String {
    "your organisation".to_owned()
}

fn default_user_claim() -> String {
    "preferred_username".to_owned()
}

fn default_groups_claim() -> String {
    "groups".to_owned()
}

fn default_scope() -> String {
    "openid profile email".to_owned()
}

/// The limits in this object apply to each user separately.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UserLimits {
    /// Applies to users without a quota of their own. 0 means no limit.
    pub quota_gb: u32,
    #[schemars(range(min = 1))]
    pub open_uploads: u32,
    #[schemars(range(min = 1))]
    pub open_jobs: u32,
    pub streams: u32,
    /// A broadcast of up to this duration becomes one recording, unless its stream has a retention.
    #[schemars(range(max = 48.0), extend("exclusiveMinimum" = 0))]
    #[serde(alias = "broadcast_hours")]
    pub recording_hours: f64,
    /// The duration of the parts in which a broadcast is archived.
    #[schemars(range(min = 2, max = 300))]
    pub part_s: u32,
}

impl Default for UserLimits {
    fn default() -> Self {
        Self {
            quota_gb: 100,
            open_uploads: 20,
            open_jobs: 100,
            streams: 3,
            recording_hours: 8.0,
            part_s: 60,
        }
    }
}

impl WebSettings {
    /// Parses and validates settings, or says what is wrong with them.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let mut document =
            serde_json::from_slice(json).map_err(|error| explain_syntax_error(json, &error))?;
        rename_old_limit(&mut document);
        check_constraints("settings", &document, SCHEMA.as_value())?;

        serde_json::from_slice(json).map_err(|error| error.to_string())
    }
}

/// Says only what the line has, because it may hold a secret.
fn explain_syntax_error(json: &[u8], error: &serde_json::Error) -> String {
    let text = String::from_utf8_lossy(json);
    if text.trim().is_empty() {
        return "the file is empty; write {} for the defaults".to_owned();
    }

    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = line.get(error.column().saturating_sub(1)..).unwrap_or_default();
    let cause = if rest.starts_with(['/', '#']) {
        "; JSON has no comments".to_owned()
    } else if rest.starts_with('\'') {
        "; JSON needs double quotes".to_owned()
    } else {
        find_pasting_trace(line).map(|trace| format!("; the line has {trace}")).unwrap_or_default()
    };
    format!("this is not valid JSON ({error}){cause}")
}

/// Stored settings can have the earlier name of `recording_hours`, which the schema lacks.
fn rename_old_limit(settings: &mut Value) {
    if let Some(Value::Object(limits)) = settings.get_mut("limits")
        && let Some(hours) = limits.remove("broadcast_hours")
    {
        limits.insert("recording_hours".to_owned(), hours);
    }
}

/// Checks what serde does not. An error never quotes the value, which may be a secret.
fn check_constraints(path: &str, value: &Value, schema: &Value) -> Result<(), String> {
    for (keyword, bound) in schema.as_object().into_iter().flatten() {
        if !satisfies(value, keyword, bound) {
            let advice = schema["description"].as_str().unwrap_or_default();
            return Err(format!("{path} must {}. {advice}", describe_constraint(keyword, bound)));
        }
    }

    for (name, field) in value.as_object().into_iter().flatten() {
        check_constraints(&format!("{path}.{name}"), field, &schema["properties"][name])?;
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        check_constraints(&format!("{path}[{index}]"), item, &schema["items"])?;
    }
    Ok(())
}

fn describe_constraint(keyword: &str, bound: &Value) -> String {
    // An optional field has a list of types, whose last one is null.
    let name = bound.as_str().or(bound[0].as_str()).unwrap_or_default();
    match (keyword, name) {
        ("type", "integer") => "be a whole number, without quotes or a decimal point".to_owned(),
        ("type", "number") => "be a number, without quotes".to_owned(),
        ("type", "boolean") => "be true or false, without quotes".to_owned(),
        ("type", "string") => "be text in quotes".to_owned(),
        ("type", "array") => "be a list in [ ]".to_owned(),
        ("type", _) => "be an object in { }".to_owned(),
        ("format", "uint32") => format!("be from 0 to {}", u32::MAX),
        ("format", _) => "be a URL".to_owned(),
        ("exclusiveMinimum", _) => format!("be more than {bound}"),
        ("minLength", _) => "not be empty".to_owned(),
        _ => format!("have the {keyword} {bound}"),
    }
}

/// Applies one keyword of JSON Schema. A test fails if the schema has one that is missing here.
fn satisfies(value: &Value, keyword: &str, bound: &Value) -> bool {
    match (keyword, value) {
        // Serde would quote a value of the wrong type, and would read a struct from an array.
        ("type", _) => match bound {
            Value::Array(names) => names.iter().any(|name| has_type(value, name)),
            name => has_type(value, name),
        },
        ("minimum", Value::Number(number)) => number.as_f64() >= bound.as_f64(),
        ("exclusiveMinimum", Value::Number(number)) => number.as_f64() > bound.as_f64(),
        ("maximum", Value::Number(number)) => number.as_f64() <= bound.as_f64(),
        ("minLength", Value::String(text)) => Some(text.chars().count() as u64) >= bound.as_u64(),
        ("format", Value::Number(number)) if bound == "uint32" => {
            number.as_f64().is_some_and(|number| number <= u32::MAX.into())
        }
        ("format", Value::String(text)) if bound == "uri" => url::Url::parse(text).is_ok(),
        ("pattern", Value::String(text)) => {
            Regex::new(bound.as_str().unwrap_or_default()).is_ok_and(|regex| regex.is_match(text))
        }
        _ => true,
    }
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

impl ClusterStore {
    /// Returns the file as the operator wrote it, even if it is damaged.
    pub async fn read_settings_file(&self) -> Result<Bytes, StoreError> {
        let object = self.objects.find(&self.bucket, keys::SETTINGS).await?;
        Ok(object.map_or("{}\n".into(), |(json, _etag)| json))
    }

    /// A missing file gives the defaults, but a damaged one is an error.
    pub async fn read_settings(&self) -> Result<WebSettings, StoreError> {
        let json = self.read_settings_file().await?;
        WebSettings::parse(&json).map_err(|reason| self.malformed(keys::SETTINGS, reason))
    }

    pub async fn replace_settings(&self, json: Vec<u8>) -> Result<(), Error> {
        let settings = WebSettings::parse(&json).map_err(Error::Invalid)?;
        if settings.oidc.is_some_and(|oidc| oidc.groups.is_empty() && oidc.domains.is_empty()) {
            let problem = "oidc: nobody could sign in; name `groups` or mail `domains` that may";
            return Err(Error::Invalid(problem.to_owned()));
        }

        self.objects.put(&self.bucket, keys::SETTINGS, json.into(), "application/json").await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use schemars::transform::{RecursiveTransform, Transform};

    use super::*;

    #[derive(Deserialize)]
    struct Cases {
        base: Value,
        changes: Vec<(String, Value, bool)>,
    }

    #[test]
    fn settings_follow_the_shared_cases() {
        let json = include_str!("../../../../tests/cases/settings.json");
        let Cases { base, changes } = serde_json::from_str(json).unwrap();
        for (path, value, is_valid) in changes {
            let mut settings = base.clone();
            *path.split('.').fold(&mut settings, |parent, name| &mut parent[name]) = value.clone();
            let problem = WebSettings::parse(settings.to_string().as_bytes()).err();
            assert_eq!(problem.is_none(), is_valid, "{path} = {value}: {problem:?}");
        }
    }

    #[test]
    fn an_error_says_what_to_do() {
        for (json, advice) in [
            (r#"{"webhook": {"url": "https://example.org", "secret": "short"}}"#, "openssl rand"),
            (r#"{"webhook": {"url": "example.org"}}"#, "begin with `https://`"),
            (r#"{"webhook": "hunter2"}"#, "settings.webhook must be an object"),
            (r#"{"limits": {"streams": "5"}}"#, "must be a whole number, without quotes"),
            (r#"{"limits": {"streams": 5.0}}"#, "or a decimal point"),
            (r#"{"limits": {"streams": 5000000000}}"#, "must be from 0 to 4294967295"),
            ("// hunter2\n{}", "line 1 column 1); JSON has no comments"),
            ("{“limits”: {}}", "a typographic quote"),
            ("\n", "the file is empty"),
            (r#"{"webhok": {}}"#, "expected one of `webhook`, `oidc`, `limits`"),
        ] {
            let problem = WebSettings::parse(json.as_bytes()).err().unwrap();
            assert!(problem.contains(advice) && !problem.contains("hunter2"), "{problem}");
        }
    }

    /// Otherwise `vpctl` would accept settings that the web app refuses.
    #[test]
    fn every_keyword_of_the_schema_is_enforced() {
        let by_satisfies = "type minimum exclusiveMinimum maximum minLength format pattern";
        let by_serde = "properties items required additionalProperties enum const default";
        let known = format!("{by_satisfies} {by_serde} $schema title description");

        let mut check = RecursiveTransform(|schema: &mut Schema| {
            for (keyword, _) in schema.as_object().into_iter().flatten() {
                assert!(
                    known.split(' ').any(|name| name == keyword),
                    "`satisfies` lacks {keyword}"
                );
            }
        });
        check.transform(&mut SCHEMA.clone());
    }
}
