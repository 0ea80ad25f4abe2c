//! Looks up the fields of a JSON object without parsing their values, so that numbers keep their
//! digits.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::entry::InvalidEntry;
use super::hints;
pub(super) use crate::output::quoted;

/// The names and JSON texts of an object's fields, in input order.
#[derive(Default)]
pub(crate) struct Fields<'a>(pub(crate) Vec<(String, &'a str)>);

impl<'a> Fields<'a> {
    pub(crate) fn parse(object: &'a str) -> Result<Self, String> {
        if !object.starts_with('{') {
            return Err(format!("expected an object, found {}", hints::excerpt(object)));
        }
        let fields = serde_json::Deserializer::from_str(object).deserialize_map(Self::default());
        fields.map_err(|error| InvalidEntry::from(error).message)
    }

    /// Returns the JSON text of a field. `a.b` is the field with that name if there is one, and
    /// otherwise the field `b` of the object `a`.
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        let exact = |name: &str| self.0.iter().rfind(|field| field.0 == name).map(|field| field.1);
        exact(name).or_else(|| {
            let (outer, inner) = name.split_once('.')?;
            Self::parse(exact(outer)?).ok()?.get(inner)
        })
    }

    /// Like [`Self::get`], but the field must exist.
    pub(super) fn text(&self, name: &str) -> Result<&'a str, String> {
        self.get(name)
            .ok_or_else(|| format!("there is no field {name:?}; the record has {}", self.names()))
    }

    pub(super) fn required<T: DeserializeOwned>(&self, name: &str) -> Result<T, String> {
        serde_json::from_str(self.text(name)?).map_err(|error| {
            format!("{name:?}: {}", hints::excerpt(&InvalidEntry::from(error).message))
        })
    }

    /// Parses a field that may be absent or null.
    pub(super) fn optional<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, String> {
        if self.get(name).is_some() { self.required(name) } else { Ok(None) }
    }

    /// Returns a field as part of a key: the content of a string, or a number as it is written.
    pub(super) fn key_part(&self, name: &str) -> Result<String, String> {
        let text = self.text(name).map_err(|message| {
            format!("missing key: {message}{}", hints::key_template(name).unwrap_or_default())
        })?;
        match text.as_bytes().first() {
            Some(b'"') => self.required(name),
            Some(b'n') => Err(format!("missing key: {name:?} is null")),
            Some(b'{' | b'[') => Err(format!(
                "the key field {name:?} is not a string or a number; select a nested field with --key {name}.FIELD"
            )),
            _ => Ok(text.to_owned()),
        }
    }

    /// Lists the field names for a message.
    pub(super) fn names(&self) -> String {
        hints::names(self.0.iter().map(|field| field.0.as_str()))
    }
}

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, value)) = map.next_entry::<String, &'a RawValue>()? {
            self.0.push((name, value.get()));
        }
        Ok(self)
    }
}

/// True if `text` is a JSON number within the range of a double. Many JSON parsers reject larger
/// numbers.
pub(super) fn is_number(text: &str) -> bool {
    text.parse().is_ok_and(f64::is_finite) && serde_json::from_str::<&RawValue>(text).is_ok()
}
