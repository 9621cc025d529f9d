//! Field types for the settings of a recipe. Limits and defaults are part of the type, so that
//! validation and the generated reference cannot disagree.
//!
//! Every setting is optional. The `resolve` methods validate it and fill in its default, and they
//! take the setting's `key` for the error message.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::de::value::StrDeserializer;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_saphyr::Spanned;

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

/// A number from `MIN` to `MAX` that has no default.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(inline, extend("minimum" = MIN, "maximum" = MAX))]
#[serde(transparent)]
pub struct OptionalNumber<const MIN: u32, const MAX: u32>(Setting<u32>);

impl<const MIN: u32, const MAX: u32> OptionalNumber<MIN, MAX> {
    pub fn resolve(&self, key: &str) -> Result<Option<u32>, Problem> {
        self.0.get().map(|number| check_range(key, number, MIN..=MAX)).transpose()
    }
}

/// A number from `MIN` to `MAX` that has a default.
#[derive(Default, Deserialize, JsonSchema)]
#[schemars(inline, extend("minimum" = MIN, "maximum" = MAX, "default" = DEFAULT))]
#[serde(transparent)]
pub struct Number<const MIN: u32, const MAX: u32, const DEFAULT: u32>(Setting<u32>);

impl<const MIN: u32, const MAX: u32, const DEFAULT: u32> Number<MIN, MAX, DEFAULT> {
    pub fn get(&self) -> Option<&Spanned<u32>> {
        self.0.get()
    }

    pub fn resolve(&self, key: &str) -> Result<u32, Problem> {
        self.get().map_or(Ok(DEFAULT), |number| check_range(key, number, MIN..=MAX))
    }
}

pub fn check_range(
    key: &str,
    number: &Spanned<u32>,
    allowed: RangeInclusive<u32>,
) -> Result<u32, Problem> {
    if allowed.contains(&number.value) {
        return Ok(number.value);
    }
    Err(Problem::not_allowed(key, number, &format!("{} to {}", allowed.start(), allowed.end())))
}

/// The name of a variant of the enum `T`.
#[derive(Default, Deserialize)]
#[serde(transparent)]
pub struct Choice<T>(Setting<String>, PhantomData<T>);

impl<T: Default + DeserializeOwned> Choice<T> {
    pub fn resolve(&self, key: &str) -> Result<T, Problem> {
        let Some(name) = self.0.get() else { return Ok(T::default()) };
        T::deserialize(StrDeserializer::new(&name.value)).map_err(|error| match error {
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
