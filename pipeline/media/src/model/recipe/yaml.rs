//! Replacements for serde's internally tagged and untagged enums. Those buffer their input before
//! they choose a variant, and the buffer loses the line numbers.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde::{Deserialize, Deserializer};

use super::error::Problem;

/// Reads `outputs[index]` of a recipe as a `T`, and skips the rest of the text. The caller has read
/// the output's `kind` in an earlier pass, so it knows which `T` to ask for.
pub fn read_output<T: DeserializeOwned>(text: &str, index: usize) -> Result<T, Problem> {
    let finder = OutputFinder { index, output_type: PhantomData };
    serde_saphyr::with_deserializer_from_str(text, |yaml| finder.deserialize(yaml))
        .map_err(|error| Problem::from_yaml(&error, text))
}

/// Visits the recipe's top-level map, and then its list of outputs.
struct OutputFinder<T> {
    index: usize,
    output_type: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for &OutputFinder<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for &OutputFinder<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a recipe with a list of outputs")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut recipe: A) -> Result<T, A::Error> {
        let mut output = None;
        while let Some(key) = recipe.next_key::<String>()? {
            if key == "outputs" {
                output = Some(recipe.next_value_seed(self)?);
            } else {
                recipe.next_value::<IgnoredAny>()?;
            }
        }
        output.ok_or_else(|| Error::missing_field("outputs"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut outputs: A) -> Result<T, A::Error> {
        for _ in 0..self.index {
            outputs.next_element::<IgnoredAny>()?;
        }
        let output = outputs.next_element()?;
        IgnoredAny.visit_seq(outputs)?;
        output.ok_or_else(|| Error::invalid_length(self.index, &self))
    }
}

/// A map, or a list of maps.
#[derive(Default)]
pub struct OneOrMany<T>(pub Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for OneOrMany<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OneOrManyVisitor(PhantomData)).map(Self)
    }
}

impl<T: JsonSchema> JsonSchema for OneOrMany<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("OneOrMany_{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let item = generator.subschema_for::<T>();
        json_schema!({"anyOf": [item, {"type": "array", "items": item, "minItems": 1}]})
    }
}

struct OneOrManyVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for OneOrManyVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map of settings, or a list of such maps")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<T>, A::Error> {
        Ok(vec![T::deserialize(MapAccessDeserializer::new(map))?])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}
