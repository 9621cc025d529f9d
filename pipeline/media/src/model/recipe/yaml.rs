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
use vp_input::yaml::{self, YamlError};

/// Reads each output whose flag is set as a `T`, and skips the rest of the text. The caller has
/// read the outputs' kinds in an earlier pass, so it knows which `T` to ask for.
pub fn read_outputs<T: DeserializeOwned>(text: &str, flags: &[bool]) -> Result<Vec<T>, YamlError> {
    yaml::parse_with(text, &OutputFinder { flags, output_type: PhantomData })
}

/// Visits the recipe's top-level map, and then its list of outputs.
struct OutputFinder<'a, T> {
    flags: &'a [bool],
    output_type: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> DeserializeSeed<'de> for &OutputFinder<'_, T> {
    type Value = Vec<T>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Vec<T>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for &OutputFinder<'_, T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a recipe with a list of outputs")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut recipe: A) -> Result<Vec<T>, A::Error> {
        let mut outputs = None;
        while let Some(key) = recipe.next_key::<String>()? {
            if key == "outputs" {
                outputs = Some(recipe.next_value_seed(self)?);
            } else {
                recipe.next_value::<IgnoredAny>()?;
            }
        }
        outputs.ok_or_else(|| Error::missing_field("outputs"))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let mut outputs = Vec::new();
        for is_wanted in self.flags {
            if *is_wanted {
                outputs.extend(list.next_element::<T>()?);
            } else {
                list.next_element::<IgnoredAny>()?;
            }
        }
        IgnoredAny.visit_seq(list)?;
        Ok(outputs)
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
        formatter.write_str("KEY: VALUE in indented lines, or a list of such settings")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Vec<T>, A::Error> {
        Ok(vec![T::deserialize(MapAccessDeserializer::new(map))?])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<T>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}
