//! Reads the fields of a step, and fails the case if a field is left unread.

use std::time::Duration;

use base64::prelude::*;
use kvstore_client::proto::v1 as pb;
use kvstore_client::{Consistency, Field, FieldTest, QueryTest};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

#[derive(Deserialize)]
pub(crate) struct Fields(Map<String, Value>);

impl From<Value> for Fields {
    fn from(value: Value) -> Self {
        serde_json::from_value(value).expect("an object")
    }
}

impl Fields {
    pub(crate) fn optional<T: DeserializeOwned>(&mut self, name: &str) -> Option<T> {
        self.0.remove(name).map(|value| serde_json::from_value(value).expect(name))
    }

    pub(crate) fn required<T: DeserializeOwned>(&mut self, name: &str) -> T {
        self.optional(name).unwrap_or_else(|| panic!("no {name} in {:?}", self.0))
    }

    pub(crate) fn text(&mut self, name: &str) -> String {
        self.required(name)
    }

    pub(crate) fn list(&mut self, name: &str) -> Vec<Self> {
        self.optional(name).unwrap_or_default()
    }

    pub(crate) fn ttl(&mut self) -> Option<Duration> {
        self.optional("ttl").map(Duration::from_secs)
    }

    pub(crate) fn raw(&mut self) -> Option<Vec<u8>> {
        Some(BASE64_STANDARD.decode(self.optional::<String>("raw_base64")?).expect("base64"))
    }

    pub(crate) fn consistency(&mut self) -> Option<Consistency> {
        Some(match self.optional::<String>("consistency")?.as_str() {
            "linearizable" => Consistency::Linearizable,
            "snapshot" => Consistency::Snapshot,
            "stale" => Consistency::Stale,
            "lease" => Consistency::Lease,
            unknown => panic!("unknown consistency {unknown}"),
        })
    }

    pub(crate) fn into_query_test(mut self) -> QueryTest {
        if let Some(text) = self.optional::<String>("contains") {
            let element = RawValue::from_string(text).expect("JSON");
            return Field::at(self.text("pointer")).contains(&element);
        }
        if let Some(text) = self.optional::<String>("contains_any") {
            let values: Vec<&RawValue> = serde_json::from_str(&text).expect("an array");
            return Field::at(self.text("pointer")).contains_any(values);
        }
        if let Some(text) = self.optional::<String>("one_of") {
            let values: Vec<&RawValue> = serde_json::from_str(&text).expect("an array");
            return Field::at(self.text("pointer")).one_of(values);
        }
        self.into_test().into()
    }

    pub(crate) fn into_test(mut self) -> FieldTest {
        let pointer = self.text("pointer");
        let field = Field::at(&pointer);
        if let Some(exists) = self.optional("exists") {
            return if exists { field.exists() } else { field.absent() };
        }
        let name = self.0.keys().next().expect("a comparison").clone();
        let text = self.text(&name);
        let Ok(operand) = RawValue::from_string(text.clone()) else {
            // `Field` cannot express an operand that is not JSON.
            assert_eq!(name, "equal");
            return pb::FieldTest { pointer, test: Some(pb::field_test::Test::Equal(text)) }.into();
        };
        match name.as_str() {
            "equal" => field.equal(&operand),
            "not_equal" => field.not_equal(&operand),
            "less" => field.less(&operand),
            "less_or_equal" => field.less_or_equal(&operand),
            "greater" => field.greater(&operand),
            "greater_or_equal" => field.greater_or_equal(&operand),
            unknown => panic!("unknown comparison {unknown}"),
        }
    }
}

impl Drop for Fields {
    fn drop(&mut self) {
        assert!(self.0.is_empty() || std::thread::panicking(), "unknown fields: {:?}", self.0);
    }
}

/// Calls the builder's method for each of the listed fields that the step has.
macro_rules! with {
    (@ $s:ident $b:ident ttl) => { with!(@each $b ttl $s.ttl()) };
    (@ $s:ident $b:ident consistency) => { with!(@each $b consistency $s.consistency()) };
    (@ $s:ident $b:ident filter) => {
        with!(@each $b filter $s.list("filter").into_iter().map(Fields::into_test))
    };
    (@ $s:ident $b:ident query_filter) => {
        with!(@each $b filter $s.list("filter").into_iter().map(Fields::into_query_test))
    };
    (@ $s:ident $b:ident $name:ident Vec) => {
        with!(@each $b $name $s.optional::<Vec<String>>(stringify!($name)))
    };
    (@ $s:ident $b:ident $name:ident seconds) => {
        with!(@each $b $name $s.optional(stringify!($name)).map(std::time::Duration::from_secs))
    };
    (@ $s:ident $b:ident $name:ident bool) => {
        if $s.optional(stringify!($name)) == Some(true) { $b.$name() } else { $b }
    };
    (@ $s:ident $b:ident $name:ident $type:ident) => {
        with!(@each $b $name $s.optional::<$type>(stringify!($name)))
    };
    (@each $b:ident $name:ident $values:expr) => {
        $values.into_iter().fold($b, |builder, value| builder.$name(value))
    };
    ($step:ident, $builder:expr; $($name:ident $(: $type:ident)?),+) => {{
        let mut builder = $builder;
        $(builder = with!(@ $step builder $name $($type)?);)+
        builder
    }};
}
pub(crate) use with;
