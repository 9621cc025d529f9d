//! Parses YAML, with errors for the people who write it.

mod error;
#[cfg(test)]
mod tests;

use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, DeserializeOwned, DeserializeSeed, Visitor};
use serde::{Deserialize, Deserializer};

pub use error::{YamlError, add_pasting_trace};

use crate::text::abbreviate;
use crate::time::parse_position;

/// Parses one document. Numbers and booleans may have quotes.
///
/// # Errors
/// The error names the line and the cause.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    parse_with(text, PhantomData)
}

/// Works like [`parse`], for a `seed` that decides how to read the document.
///
/// # Errors
/// The error names the line and the cause.
pub fn parse_with<'de, S: DeserializeSeed<'de>>(
    text: &'de str,
    seed: S,
) -> Result<S::Value, YamlError> {
    let options = serde_saphyr::options! { coerce_quoted_scalars: true, with_snippet: false };
    serde_saphyr::with_deserializer_from_str_with_options(text, options, |yaml| {
        seed.deserialize(yaml)
    })
    .map_err(|error| YamlError::explain(&error, text))
}

/// For `deserialize_with`: a list or a section whose entries are all commented out is empty.
///
/// # Errors
/// The value is no `T`.
pub fn read_or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// For `deserialize_with`: a position in a video, as seconds or as [`parse_position`] takes it.
///
/// # Errors
/// The value is neither.
pub fn read_position<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    deserializer.deserialize_any(PositionVisitor)
}

/// For `deserialize_with`: whole seconds, as a number or with a unit such as `5m`.
///
/// # Errors
/// The value is neither.
pub fn read_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let Some(seconds) = read_position(deserializer)? else { return Ok(None) };
    if seconds.fract() != 0.0 {
        return Err(de::Error::custom(format!("{seconds} is not a whole number of seconds")));
    }
    let whole = u32::try_from(seconds as i64);
    whole.map(Some).map_err(|_| de::Error::custom(format!("{seconds} is out of range")))
}

struct PositionVisitor;

impl Visitor<'_> for PositionVisitor {
    type Value = Option<f64>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a time such as 90 or 1:30.5")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_u64<E>(self, seconds: u64) -> Result<Self::Value, E> {
        Ok(Some(seconds as f64))
    }

    fn visit_i64<E>(self, seconds: i64) -> Result<Self::Value, E> {
        Ok(Some(seconds as f64))
    }

    fn visit_f64<E>(self, seconds: f64) -> Result<Self::Value, E> {
        Ok(Some(seconds))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        let refuse = |usage| E::custom(format!("{} is not a time; {usage}", abbreviate(text)));
        parse_position(text).map(Some).map_err(refuse)
    }
}
