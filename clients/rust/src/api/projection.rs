//! Detects a projection that is deserialized as a whole document, which would only have defaults.

use std::collections::BTreeMap;

use serde::de::value::Error;
use serde::de::{Deserialize, Deserializer, Error as _, Visitor};
use serde_json::value::RawValue;

/// True if `text` is a projection, but `T` is a struct with no field that a JSON Pointer names.
pub(super) fn is_mismatch<'a, T: Deserialize<'a>>(text: &str) -> bool {
    // The server writes projections without white space, so the first name rules out most documents.
    if !text.starts_with("{\"/") && !text.starts_with("{\"\"") {
        return false;
    }

    let is_pointer = |name: &str| name.is_empty() || name.starts_with('/');
    let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(text);
    if !members.is_ok_and(|members| members.keys().all(|name| is_pointer(name))) {
        return false;
    }

    let mut fields: &[&str] = &[];
    // The probe has no data, so it always fails.
    let _ = T::deserialize(FieldProbe(&mut fields));
    !fields.is_empty() && !fields.iter().any(|name| is_pointer(name))
}

/// A deserializer that records the field names of the struct that is requested from it.
struct FieldProbe<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for FieldProbe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("the probe has no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
