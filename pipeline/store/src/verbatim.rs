//! Copies a record without dropping what a newer release has added to it.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

/// A record that is read and validated as a `T`, but written with exactly its stored fields.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Verbatim<T> {
    #[serde(skip)]
    record: T,
    fields: Value,
}

impl<T> Verbatim<T> {
    pub fn record(&self) -> &T {
        &self.record
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = Value::deserialize(deserializer)?;
        let record = T::deserialize(&fields).map_err(D::Error::custom)?;
        Ok(Self { record, fields })
    }
}
