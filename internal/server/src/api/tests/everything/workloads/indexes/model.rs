//! Random documents and queries, and the results that the queries must have.
//!
//! The model filters and sorts parsed `serde_json` values. It shares no comparison code with the
//! store, so a wrong sort key cannot cancel itself out.

use std::cmp::Ordering;

use kvstore_json::Test;
use serde_json::Value;

use super::super::super::Check;
use super::super::super::world::{Entries, Entry, World};
use super::catalog::Index;

/// Strings that agree in this many leading bytes sort as ties.
const SORTED_STRING_BYTES: usize = 255;

/// The values of `/kind`. They are few, so that an equality test selects several documents.
const KINDS: [&str; 5] = [r#""open""#, r#""\u006fpen""#, "1", "1.0", "[1]"];

/// The values of `/tags`.
const TAGS: [&str; 5] = ["[]", r#"["x"]"#, r#"["x",1]"#, r#"[1.0,"y"]"#, r#""x""#];

/// The values of `/n` other than long strings. They include every type, different spellings of one
/// value, and integers that differ only beyond the precision of a double.
const VALUES: [&str; 20] = [
    "null",
    "false",
    "true",
    "-10",
    "-1.5",
    "0",
    "1",
    "1.0",
    "2",
    "1e1",
    "9007199254740992",
    "9007199254740993",
    r#""""#,
    r#""a""#,
    r#""\u0061""#,
    r#""a\u0000""#,
    r#""é""#,
    "[]",
    "[1]",
    r#"{"a":1}"#,
];

/// Documents in the order of a query's result.
pub(super) type Documents = Vec<(String, Entry)>;

/// Returns the JSON text of a random value for the field at `pointer`.
pub(super) fn random_value(world: &World, pointer: &str) -> String {
    match pointer {
        "/kind" => world.pick(&KINDS).to_owned(),
        "/tags" => world.pick(&TAGS).to_owned(),
        "/tags/0" => world.pick(&[r#""x""#, "1"]).to_owned(),
        _ if world.one_in(10) => {
            format!(r#""{}{}""#, "b".repeat(SORTED_STRING_BYTES + 5), world.random(0..3))
        }
        _ => world.pick(&VALUES).to_owned(),
    }
}

/// Returns a JSON object in which each field may be missing.
pub(super) fn random_document(world: &World) -> String {
    let names = ["kind", "n", "tags"].into_iter().filter(|_| !world.one_in(6));
    let members = names.map(|name| {
        let value = random_value(world, &format!("/{name}"));
        format!(r#""{name}":{value}"#)
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// A membership test, with its JSON operand.
#[derive(Debug, Clone)]
pub(super) enum Membership {
    Contains(&'static str, String),
    OneOf(&'static str, String),
}

/// A query, independent of the interface through which it is sent.
#[derive(Debug, Clone)]
pub(super) struct Search {
    pub(super) prefix: &'static str,
    /// The start of the key range, or empty.
    pub(super) start: &'static str,
    /// The pointer, comparison and JSON operand of each field test.
    pub(super) tests: Vec<(&'static str, Test, String)>,
    pub(super) membership: Option<Membership>,
    pub(super) order_by: Option<&'static str>,
    pub(super) reverse: bool,
}

impl Search {
    /// Returns a query for all documents under `prefix`, in key order.
    pub(super) const fn all(prefix: &'static str) -> Self {
        Self {
            prefix,
            start: "",
            tests: Vec::new(),
            membership: None,
            order_by: None,
            reverse: false,
        }
    }

    /// Returns a random query that `index` can serve.
    pub(super) fn random(world: &World, index: &Index, is_ordered: bool) -> Self {
        let mut search = Self::all(world.pick(index.scopes));
        search.reverse = world.one_in(2);
        if search.prefix != "index/b/" && world.one_in(5) {
            search.start = "index/a/any3";
        }

        let (&last, leading) = index.fields.split_last().expect("an index has a field");
        for &field in if is_ordered { leading } else { index.fields } {
            search.tests.push((field, Test::Equal, random_value(world, field)));
        }

        if is_ordered {
            search.order_by = Some(last);
            for _ in 0..world.pick(&[0, 0, 1, 1, 2]) {
                search.tests.push(random_bound(world, last));
            }
        }

        search.membership = match world.random(0..8) {
            0 => Some(Membership::Contains("/tags", random_value(world, "/tags/0"))),
            1 => {
                let choices = [(); 2].map(|()| random_value(world, "/kind"));
                Some(Membership::OneOf("/kind", format!("[{}]", choices.join(","))))
            }
            _ => None,
        };
        search
    }

    /// Filters and sorts `entries`.
    pub(super) fn expected(&self, entries: &Entries) -> Documents {
        let mut selected = Vec::new();
        for (key, entry) in entries {
            // The only raw value is empty, and therefore not valid JSON.
            let document = serde_json::from_str::<Value>(&entry.value).ok();
            let part = |pointer: &str| document.as_ref()?.pointer(pointer);

            let is_in_range = key.starts_with(self.prefix) && key.as_str() >= self.start;
            let mut tests = self.tests.iter();
            if is_in_range
                && tests.all(|(pointer, test, operand)| passes(part(pointer), *test, operand))
                && self.membership.as_ref().is_none_or(|test| is_member(test, part))
            {
                selected.push((self.order_by.and_then(part).cloned(), key, entry));
            }
        }

        // The sort is stable, so ties stay in key order.
        selected.sort_by(|left, right| sort_order(left.0.as_ref(), right.0.as_ref()));
        if self.reverse {
            selected.reverse();
        }
        selected.into_iter().map(|(_, key, entry)| (key.clone(), entry.clone())).collect()
    }

    /// Checks that `found` is the result of this query on `entries`.
    pub(super) fn check(&self, found: &Documents, entries: &Entries) -> Check {
        let expected = self.expected(entries);
        if *found == expected {
            return Ok(());
        }

        let keys = |documents: &Documents| -> Vec<String> {
            documents.iter().map(|(key, entry)| format!("{key}@{}", entry.version)).collect()
        };
        Err(format!(
            "an indexed query differs from its scan: {self:?} returned {:?} instead of {:?} of {entries:?}",
            keys(found),
            keys(&expected),
        ))
    }
}

fn random_bound(world: &World, field: &'static str) -> (&'static str, Test, String) {
    let ranges = [Test::Less, Test::LessOrEqual, Test::Greater, Test::GreaterOrEqual];
    let others = [Test::Equal, Test::NotEqual, Test::Exists, Test::Missing];
    let test = world.pick(if world.one_in(4) { &others } else { &ranges });

    let has_operand = !matches!(test, Test::Exists | Test::Missing);
    (field, test, if has_operand { random_value(world, field) } else { String::new() })
}

fn parse(operand: &str) -> Value {
    serde_json::from_str(operand).expect("operands are valid JSON")
}

/// Compares two numbers or two strings. Other values have no order in a filter.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    if let Some((left, right)) = left.as_i64().zip(right.as_i64()) {
        return Some(left.cmp(&right));
    }
    if let Some((left, right)) = left.as_str().zip(right.as_str()) {
        return Some(left.cmp(right));
    }
    left.as_f64()?.partial_cmp(&right.as_f64()?)
}

fn is_equal(left: &Value, right: &Value) -> bool {
    compare(left, right).map_or_else(|| left == right, Ordering::is_eq)
}

fn passes(part: Option<&Value>, test: Test, operand: &str) -> bool {
    let Some(part) = part else { return test == Test::Missing };
    let is = |accept: fn(Ordering) -> bool| compare(part, &parse(operand)).is_some_and(accept);
    match test {
        Test::Exists => true,
        Test::Missing => false,
        Test::Equal => is_equal(part, &parse(operand)),
        Test::NotEqual => !is_equal(part, &parse(operand)),
        Test::Less => is(Ordering::is_lt),
        Test::LessOrEqual => is(Ordering::is_le),
        Test::Greater => is(Ordering::is_gt),
        Test::GreaterOrEqual => is(Ordering::is_ge),
    }
}

fn is_member<'a>(test: &Membership, part: impl Fn(&str) -> Option<&'a Value>) -> bool {
    let contains = |array: &Value, value: &Value| {
        array.as_array().is_some_and(|array| array.iter().any(|it| is_equal(it, value)))
    };
    match test {
        Membership::Contains(pointer, operand) => {
            part(pointer).is_some_and(|part| contains(part, &parse(operand)))
        }
        Membership::OneOf(pointer, operand) => {
            part(pointer).is_some_and(|part| contains(&parse(operand), part))
        }
    }
}

/// The order that `QueryRequest.order_by` documents.
fn sort_order(left: Option<&Value>, right: Option<&Value>) -> Ordering {
    let rank = |part: Option<&Value>| match part {
        None => 0,
        Some(Value::Null) => 1,
        Some(Value::Bool(false)) => 2,
        Some(Value::Bool(true)) => 3,
        Some(Value::Number(_)) => 4,
        Some(Value::String(_)) => 5,
        Some(Value::Array(_)) => 6,
        Some(Value::Object(_)) => 7,
    };

    match left.zip(right) {
        Some((Value::String(left), Value::String(right))) => {
            left.bytes().take(SORTED_STRING_BYTES).cmp(right.bytes().take(SORTED_STRING_BYTES))
        }
        Some((left @ Value::Number(_), right @ Value::Number(_))) => {
            compare(left, right).expect("two numbers have an order")
        }
        _ => rank(left).cmp(&rank(right)),
    }
}
