//! Random documents and queries, and the results that the queries must have.
//!
//! The model filters and sorts parsed `serde_json` values. It shares no comparison code with the
//! store, so a wrong sort key cannot cancel itself out.

use std::cmp::Ordering;

use kvstore_db::injected_bugs;
use kvstore_db::state_machine::indexes::ELEMENTS_MAX;
use kvstore_json::Test;
use serde_json::Value;

use super::super::super::Check;
use super::super::super::world::{Entries, Entry, World};
use super::catalog::Index;

/// Strings that agree in this many leading bytes sort as ties.
const SORTED_STRING_BYTES: usize = 255;

/// The values of `/kind`. They are few, so that an equality test selects several documents.
const KINDS: [&str; 7] =
    [r#""open""#, r#""\u006fpen""#, r#""OPEN""#, "1", "1.0", r#"["a"]"#, r#"["A"]"#];

/// The values of `/tags` other than large arrays.
const TAGS: [&str; 6] =
    ["[]", r#"["x"]"#, r#"["x",1,"X"]"#, r#"[1.0,1,{"a":1}]"#, r#"["X",{"a":2}]"#, r#""x""#];

/// The values of `/n` other than long strings. They include every type, different spellings of one
/// value, and integers that differ only beyond the precision of a double.
const VALUES: [&str; 22] = [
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
    r#""B""#,
    r#""é""#,
    r#""É""#,
    "[]",
    "[1]",
    r#"{"a":1}"#,
];

/// The values of `/at`, whose order as text differs from their order as times.
const TIMES: [&str; 5] = [
    r#""2026-03-01T04:00:00+05:30""#,
    r#""2026-03-01T00:00:00Z""#,
    r#""2026-02-28 16:00:00.000-08:00""#,
    r#""2026-03-01T00:00:00.5Z""#,
    r#""2026-02-28t23:59:59-01:00""#,
];

const BOUNDS: [Test; 4] = [Test::Less, Test::LessOrEqual, Test::Greater, Test::GreaterOrEqual];

/// Documents in the order of a query's result.
pub(super) type Documents = Vec<(String, Entry)>;

/// Returns the JSON text of a random value for the field at `pointer`.
pub(super) fn random_value(world: &World, pointer: &str) -> String {
    match pointer {
        "/at" => world.pick(&TIMES).to_owned(),
        "/kind" => world.pick(&KINDS).to_owned(),
        "/tags" if world.one_in(10) => overflowing_tags(),
        "/tags" => world.pick(&TAGS).to_owned(),
        "/tags/0" => world.pick(&[r#""x""#, r#""X""#, "1", "1.0", r#"{"a":1}"#]).to_owned(),
        _ if world.one_in(10) => {
            format!(r#""{}{}""#, "b".repeat(SORTED_STRING_BYTES + 5), world.random(0..3))
        }
        _ => world.pick(&VALUES).to_owned(),
    }
}

/// Returns an array whose element `"x"` is beyond the limit of an element index.
pub(super) fn overflowing_tags() -> String {
    let numbers = (0..=ELEMENTS_MAX).map(Value::from);
    numbers.chain(["x".into()]).collect::<Value>().to_string()
}

/// Returns a JSON object in which each field may be missing.
pub(super) fn random_document(world: &World) -> String {
    // The seeds that find the injected bugs depend on the sequence of random numbers.
    let time = (!injected_bugs::is_any()).then_some("at");
    let names = ["kind", "n", "tags"].into_iter().chain(time).filter(|_| !world.one_in(6));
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
    ContainsAny(&'static str, String),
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
    pub(super) memberships: Vec<Membership>,
    /// The pointer of each sort field, and whether it is descending.
    pub(super) sort: Vec<(&'static str, bool)>,
    pub(super) ignore_case: Vec<&'static str>,
    pub(super) as_time: Vec<&'static str>,
    pub(super) index: Option<&'static str>,
    pub(super) reverse: bool,
}

impl Search {
    /// Returns a query for all documents under `prefix`, in key order.
    pub(super) const fn all(prefix: &'static str) -> Self {
        Self {
            prefix,
            start: "",
            tests: Vec::new(),
            memberships: Vec::new(),
            sort: Vec::new(),
            ignore_case: Vec::new(),
            as_time: Vec::new(),
            index: None,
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

        // An element field comes first, and always needs a test.
        let count = index.fields.len();
        let fewest = usize::from(index.fields[0].contains("each"));
        let most = count - usize::from(is_ordered && fewest < count);
        let tested = if world.one_in(2) { world.random(fewest..=most) } else { most };

        let (leading, rest) = index.fields.split_at(tested);
        for field in leading {
            search.add_lookup(world, field);
        }
        if is_ordered {
            search.add_ordering(world, rest);
        } else if let Some(field) = rest.first().filter(|_| tested == 0 || world.one_in(2)) {
            let pointer = search.use_field(field);
            search.tests.push((pointer, world.pick(&BOUNDS), random_value(world, pointer)));
        }

        match world.random(0..8) {
            0 => search.add_lookup(world, "each(/tags)"),
            1 => search.memberships.push(random_set(world, "/kind")),
            _ => {}
        }

        // The documents are so few that the planner would rarely choose some indexes.
        search.index = world.one_in(2).then_some(index.name);
        search
    }

    /// Turns about half of the `contains` tests into `contains_any`.
    pub(super) fn add_alternative_elements(&mut self, world: &World) {
        for test in &mut self.memberships {
            if let Membership::Contains(pointer, first) = test
                && world.one_in(2)
            {
                let others = [(); 2].map(|()| random_value(world, "/tags/0")).join(",");
                *test = Membership::ContainsAny(pointer, format!("[{first},{others}]"));
            }
        }
    }

    /// Returns the pointer of the field `expression`, and adopts the field's collation.
    fn use_field(&mut self, expression: &'static str) -> &'static str {
        let pointer = expression.trim_start_matches(|it| it != '/').trim_end_matches(')');
        if expression.contains("nocase") && !self.ignore_case.contains(&pointer) {
            self.ignore_case.push(pointer);
        }
        if expression.contains("time(") {
            self.as_time.push(pointer);
        }
        pointer
    }

    /// Limits the field `expression` to one or two values.
    fn add_lookup(&mut self, world: &World, expression: &'static str) {
        let pointer = self.use_field(expression);
        match world.random(0..8) {
            _ if expression.contains("each") => {
                self.memberships
                    .push(Membership::Contains(pointer, random_value(world, "/tags/0")));
            }
            0 => self.tests.push((pointer, Test::Missing, String::new())),
            1 | 2 => self.memberships.push(random_set(world, pointer)),
            _ => self.tests.push((pointer, Test::Equal, random_value(world, pointer))),
        }
    }

    /// Orders by `fields` or by their opposite, with random bounds.
    fn add_ordering(&mut self, world: &World, fields: &[&'static str]) {
        let is_flipped = world.one_in(3);
        for field in fields {
            let pointer = self.use_field(field);
            self.sort.push((pointer, field.starts_with('-') != is_flipped));
        }

        if let Some(&(first, _)) = self.sort.first() {
            for _ in 0..world.pick(&[0, 0, 1, 1, 2]) {
                self.tests.push(random_bound(world, first));
            }
        }
    }

    pub(super) const fn is_ordered(&self) -> bool {
        !self.sort.is_empty()
    }

    /// Returns the sort fields as the API spells them.
    pub(super) fn sort_expressions(&self) -> impl Iterator<Item = String> {
        let sign = |is_descending: bool| if is_descending { "-" } else { "" };
        self.sort.iter().map(move |field| format!("{}{}", sign(field.1), field.0))
    }

    /// Folds the case of the JSON text of a part or an operand, if the query ignores it. Member names
    /// are in lower case already. Times become numbers if the query compares them as times.
    pub(super) fn parse_for(&self, pointer: &str, text: &str) -> Option<Value> {
        if self.as_time.contains(&pointer) {
            let replace = |text: String, time: &&str| {
                let instant: jiff::Timestamp = time.trim_matches('"').parse().expect("a time");
                text.replace(time, &instant.as_millisecond().to_string())
            };
            return serde_json::from_str(&TIMES.iter().fold(text.to_owned(), replace)).ok();
        }

        let folds = self.ignore_case.contains(&pointer);
        serde_json::from_str(&if folds { text.to_lowercase() } else { text.to_owned() }).ok()
    }

    pub(super) fn part(&self, entry: &Entry, pointer: &str) -> Option<Value> {
        // The only raw value is empty, and therefore not valid JSON.
        self.parse_for(pointer, &entry.value)?.pointer_mut(pointer).map(Value::take)
    }

    fn matches(&self, entry: &Entry) -> bool {
        let passes_test = |(pointer, test, operand): &(&str, Test, String)| {
            let operand = self.parse_for(pointer, operand).unwrap_or_default();
            passes(self.part(entry, pointer).as_ref(), *test, &operand)
        };
        let is_member = |test: &Membership| {
            let (Membership::Contains(pointer, operand)
            | Membership::ContainsAny(pointer, operand)
            | Membership::OneOf(pointer, operand)) = test;
            let operand = self.parse_for(pointer, operand).expect("operands are valid JSON");
            self.part(entry, pointer).is_some_and(|part| match test {
                Membership::Contains(..) => contains(&part, &operand),
                Membership::ContainsAny(..) => {
                    operand.as_array().into_iter().flatten().any(|it| contains(&part, it))
                }
                Membership::OneOf(..) => contains(&operand, &part),
            })
        };
        self.tests.iter().all(passes_test) && self.memberships.iter().all(is_member)
    }

    /// Filters and sorts `entries`.
    pub(super) fn expected(&self, entries: &Entries) -> Documents {
        let is_in_range = |key: &str| key.starts_with(self.prefix) && key >= self.start;
        let selected =
            entries.iter().filter(|(key, entry)| is_in_range(key) && self.matches(entry));
        let mut selected: Vec<_> = selected.map(|(key, entry)| (None, key, entry)).collect();

        // Each sort is stable, so the least significant order comes first.
        if matches!(self.sort.last(), Some((_, true))) {
            selected.reverse();
        }
        for &(pointer, is_descending) in self.sort.iter().rev() {
            for (part, _, entry) in &mut selected {
                *part = self.part(entry, pointer);
            }
            selected.sort_by(|left, right| {
                let order = sort_order(left.0.as_ref(), right.0.as_ref());
                if is_descending { order.reverse() } else { order }
            });
        }

        if self.reverse {
            selected.reverse();
        }
        selected.into_iter().map(|(_, key, entry)| (key.clone(), entry.clone())).collect()
    }

    /// Checks that this query has `count` results on `entries`.
    pub(super) fn check_count(&self, count: u64, entries: &Entries) -> Check {
        let expected = self.expected(entries).len() as u64;
        if count == expected {
            return Ok(());
        }
        Err(format!(
            "a count differs from its scan: {self:?} counts {count} instead of {expected} of {entries:?}"
        ))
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
    let others = [Test::Equal, Test::NotEqual, Test::Exists, Test::Missing];
    let test = world.pick(if world.one_in(4) { &others } else { &BOUNDS });

    let has_operand = !matches!(test, Test::Exists | Test::Missing);
    (field, test, if has_operand { random_value(world, field) } else { String::new() })
}

fn random_set(world: &World, field: &'static str) -> Membership {
    let choices = [(); 2].map(|()| random_value(world, field));
    Membership::OneOf(field, format!("[{}]", choices.join(",")))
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

pub(super) fn is_equal(left: &Value, right: &Value) -> bool {
    compare(left, right).map_or_else(|| left == right, Ordering::is_eq)
}

fn passes(part: Option<&Value>, test: Test, operand: &Value) -> bool {
    let Some(part) = part else { return test == Test::Missing };
    let is = |accept: fn(Ordering) -> bool| compare(part, operand).is_some_and(accept);
    match test {
        Test::Exists => true,
        Test::Missing => false,
        Test::Equal => is_equal(part, operand),
        Test::NotEqual => !is_equal(part, operand),
        Test::Less => is(Ordering::is_lt),
        Test::LessOrEqual => is(Ordering::is_le),
        Test::Greater => is(Ordering::is_gt),
        Test::GreaterOrEqual => is(Ordering::is_ge),
    }
}

fn contains(array: &Value, value: &Value) -> bool {
    array.as_array().is_some_and(|array| array.iter().any(|it| is_equal(it, value)))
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
