//! An object of any kind, read so that its content cannot fail the list or the watch that has it.
//!
//! Whoever may write an object can nest its `managedFields` thousands of levels deep. `serde_json` refuses a text with a
//! `Value` of more than 128, but skips any number.

use std::fmt;

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Levels that are kept. That is far more than any field that Muster reads has.
const MAX_DEPTH: u8 = 64;

/// The object, with `null` for all that is below [`MAX_DEPTH`].
#[derive(Debug, Default)]
pub(crate) struct UntypedObject(pub(crate) Value);

impl<'de> Deserialize<'de> for UntypedObject {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        Levels(MAX_DEPTH).deserialize(source).map(Self)
    }
}

/// Reads this many levels of a value.
#[derive(Clone, Copy)]
struct Levels(u8);

impl<'de> DeserializeSeed<'de> for Levels {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        match self.0.checked_sub(1) {
            Some(below) => source.deserialize_any(Self(below)),
            None => IgnoredAny::deserialize(source).map(|_| Value::Null),
        }
    }
}

impl<'de> Visitor<'de> for Levels {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = source.next_element_seed(self)? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(key) = source.next_key()? {
            fields.insert(key, source.next_value_seed(self)?);
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_ordinary_object_is_read_whole() {
        let object = json!({"a": [null, true, -1, u64::MAX, 0.5, "\"\n"], "b": {"c": {}}});
        let UntypedObject(read) = serde_json::from_str(&object.to_string()).unwrap();
        assert_eq!(read, object);
    }
}
