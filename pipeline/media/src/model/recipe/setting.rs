//! Field types for the settings of a recipe. Limits and defaults are part of the type, so that
//! validation and the generated reference cannot disagree.
//!
//! Every setting is optional. The `resolve` methods validate it and fill in its default, and they
//! take the setting's `key` for the error message.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use serde_saphyr::Spanned;
use vp_input::text::abbreviate;
use vp_input::yaml::read_seconds;

use super::error::Problem;

/// Any value, with its place in the file.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct Setting<T>(Option<Spanned<T>>);

impl<T> Setting<T> {
    pub fn get(&self) -> Option<&Spanned<T>> {
        self.0.as_ref()
    }
}

impl Setting<bool> {
    /// Returns whether the recipe has set it to this value.
    pub fn is(&self, value: bool) -> bool {
        self.get().is_some_and(|setting| setting.value == value)
    }
}

impl<T: JsonSchema> JsonSchema for Setting<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Setting_{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

/// A number from `MIN` to `MAX` that has no default. `T` decides how it can be written.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(inline, extend("minimum" = MIN, "maximum" = MAX))]
#[serde(transparent)]
pub struct OptionalNumber<const MIN: u32, const MAX: u32, T = u32>(Setting<T>);

impl<const MIN: u32, const MAX: u32, T: Copy + Into<u32>> OptionalNumber<MIN, MAX, T> {
    pub fn resolve(&self, key: &str) -> Result<Option<u32>, Problem> {
        self.0.get().map(|number| check_range(key, number, MIN..=MAX)).transpose()
    }
}

/// A number from `MIN` to `MAX` that has a default. `T` decides how it can be written.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(inline, extend("minimum" = MIN, "maximum" = MAX, "default" = DEFAULT))]
#[serde(transparent)]
pub struct Number<const MIN: u32, const MAX: u32, const DEFAULT: u32, T = u32>(Setting<T>);

impl<const MIN: u32, const MAX: u32, const DEFAULT: u32, T: Copy + Into<u32>>
    Number<MIN, MAX, DEFAULT, T>
{
    pub fn get(&self) -> Option<&Spanned<T>> {
        self.0.get()
    }

    pub fn resolve(&self, key: &str) -> Result<u32, Problem> {
        self.get().map_or(Ok(DEFAULT), |number| check_range(key, number, MIN..=MAX))
    }
}

pub fn check_range<T: Copy + Into<u32>>(
    key: &str,
    setting: &Spanned<T>,
    allowed: RangeInclusive<u32>,
) -> Result<u32, Problem> {
    let number = setting.value.into();
    if allowed.contains(&number) {
        return Ok(number);
    }
    let (min, max) = allowed.into_inner();
    Err(Problem::new(setting, format!("{key} is {number}; allowed: {min} to {max}")))
}

/// A duration, written as `90`, `90s` or `1:30`.
#[derive(Clone, Copy, Default, JsonSchema)]
#[schemars(inline)]
pub struct Seconds(u32);

impl From<Seconds> for u32 {
    fn from(seconds: Seconds) -> Self {
        seconds.0
    }
}

impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(read_seconds(deserializer)?.unwrap_or(0)))
    }
}

/// A height, written as `1080` or `1080p`.
#[derive(Clone, Copy, Default, JsonSchema)]
#[schemars(inline)]
pub struct Height(u32);

impl From<Height> for u32 {
    fn from(height: Height) -> Self {
        height.0
    }
}

impl<'de> Deserialize<'de> for Height {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(HeightVisitor).map(Self)
    }
}

struct HeightVisitor;

impl Visitor<'_> for HeightVisitor {
    type Value = u32;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("one whole number of pixels, such as 1080")
    }

    fn visit_u64<E: de::Error>(self, pixels: u64) -> Result<u32, E> {
        pixels.try_into().map_err(|_| E::custom(format!("{pixels} is out of range")))
    }

    fn visit_i64<E: de::Error>(self, pixels: i64) -> Result<u32, E> {
        pixels.try_into().map_err(|_| E::custom(format!("{pixels} is out of range")))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u32, E> {
        let lowercase = text.to_lowercase();
        let digits = lowercase.trim_end_matches("px").trim_end_matches('p').trim();
        let problem = format!("{} is not a height; write it like 1080", abbreviate(text));
        digits.parse().map_err(|_| E::custom(problem))
    }
}

/// Lets `HLS` stand for `hls`, and `Contact sheet` for `contact_sheet`.
pub fn normalize_keyword(text: &str) -> String {
    text.trim().to_lowercase().replace(['-', ' '], "_")
}

/// The name of a variant of the enum `T`.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct Choice<T>(Setting<String>, PhantomData<T>);

impl<T: Default + DeserializeOwned> Choice<T> {
    pub fn resolve(&self, key: &str) -> Result<T, Problem> {
        let Some(name) = self.0.get() else { return Ok(T::default()) };
        let keyword = normalize_keyword(&name.value);
        T::deserialize(StrDeserializer::new(&keyword)).map_err(|error| match error {
            serde_saphyr::Error::SerdeUnknownVariant { expected, .. } => {
                Problem::not_allowed(key, name, &expected.join(", "))
            }
            error => Problem::new(name, error.to_string()),
        })
    }
}

impl<T: Default + Serialize + JsonSchema> JsonSchema for Choice<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = T::json_schema(generator);
        schema.insert("default".to_owned(), json!(T::default()));
        schema
    }
}
