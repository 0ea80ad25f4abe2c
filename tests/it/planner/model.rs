//! A model of queries, which filters and sorts parsed documents as the manual describes. It shares
//! no code with the store, so a wrong sort key, hash or case folding cannot cancel itself out.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use serde_json::Value;

/// Strings that agree in this many leading bytes sort as ties.
pub(super) const SORTED_STRING_BYTES: usize = 255;

/// The name of a top-level member.
pub(super) type Name = &'static str;

/// How strings compare.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Collation {
    #[default]
    Exact,
    Folded,
    Time,
}

/// A JSON value. The variants are in sort order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Missing,
    Null,
    Bool(bool),
    /// In tenths, which represent all numbers of these tests exactly.
    Number(i128),
    Text(String),
    Time(Timestamp),
    Array(Vec<Part>),
    Object(BTreeMap<String, Part>),
}

impl Part {
    fn new(value: &Value, collation: Collation) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) if number.is_f64() => {
                let tenths = format!("{:.0}", number.as_f64().expect("a float") * 10.0);
                Self::Number(tenths.parse().expect("an integer"))
            }
            Value::Number(number) => Self::Number(number.as_i128().expect("an integer") * 10),
            Value::String(text) => match collation {
                // This equals Unicode case folding for the letters that the tests use.
                Collation::Folded => Self::Text(text.to_lowercase().replace('ß', "ss")),
                Collation::Time if text.contains(':') => {
                    text.parse().map_or_else(|_| Self::Text(text.clone()), Self::Time)
                }
                _ => Self::Text(text.clone()),
            },
            Value::Array(all) => {
                Self::Array(all.iter().map(|it| Self::new(it, collation)).collect())
            }
            Value::Object(all) => Self::Object(
                all.iter().map(|(name, it)| (name.clone(), Self::new(it, collation))).collect(),
            ),
        }
    }

    pub(super) fn elements(&self) -> &[Self] {
        if let Self::Array(elements) = self { elements } else { &[] }
    }

    pub(super) fn sort_order(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Array(_), Self::Array(_)) | (Self::Object(_), Self::Object(_)) => {
                Ordering::Equal
            }
            (Self::Text(left), Self::Text(right)) => sorted_bytes(left).cmp(sorted_bytes(right)),
            _ => self.cmp(other),
        }
    }

    fn filter_order(&self, other: &Self) -> Option<Ordering> {
        matches!(
            (self, other),
            (Self::Number(_), Self::Number(_))
                | (Self::Text(_), Self::Text(_))
                | (Self::Time(_), Self::Time(_))
        )
        .then(|| self.cmp(other))
    }
}

fn sorted_bytes(text: &str) -> &[u8] {
    &text.as_bytes()[..text.len().min(SORTED_STRING_BYTES)]
}

/// A document or an operand.
#[derive(Clone)]
pub(super) struct Json {
    /// Empty for a raw value.
    pub(super) text: String,
    /// The value under each collation.
    parts: [Part; 3],
}

impl Json {
    pub(super) const RAW: Self = Self { text: String::new(), parts: [const { Part::Missing }; 3] };

    pub(super) fn new(text: &str) -> Self {
        let value = serde_json::from_str(text).expect("valid JSON");
        let collations = [Collation::Exact, Collation::Folded, Collation::Time];
        Self { text: text.into(), parts: collations.map(|it| Part::new(&value, it)) }
    }

    pub(super) const fn value(&self, collation: Collation) -> &Part {
        &self.parts[collation as usize]
    }

    pub(super) fn member(&self, name: Name, collation: Collation) -> &Part {
        let Part::Object(members) = self.value(collation) else { return &Part::Missing };
        members.get(name).unwrap_or(&Part::Missing)
    }
}

impl fmt::Debug for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.80}", self.text)
    }
}

pub(super) type Documents = BTreeMap<String, Json>;

/// A key and its document.
pub(super) type Row<'a> = (&'a String, &'a Json);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Exists,
    Missing,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Contains,
    ContainsAny,
    OneOf,
}

impl Operator {
    pub(super) const BOUNDS: [Self; 4] =
        [Self::Less, Self::LessOrEqual, Self::Greater, Self::GreaterOrEqual];
}

/// A field test or a membership test.
#[derive(Debug, Clone)]
pub(super) struct Test {
    pub(super) name: Name,
    pub(super) operator: Operator,
    /// Ignored by `Exists` and `Missing`.
    pub(super) operand: Json,
}

impl Test {
    pub(super) fn new(name: Name, operator: Operator, operand: &str) -> Self {
        Self { name, operator, operand: Json::new(operand) }
    }

    /// True if the test compares instants although the query has no option for that.
    pub(super) fn infers_time(&self, collation: Collation) -> bool {
        let operand = self.operand.value(Collation::Time);
        let operands = match self.operator {
            Operator::Exists | Operator::Missing => &[],
            Operator::OneOf | Operator::ContainsAny => operand.elements(),
            _ => std::slice::from_ref(operand),
        };
        collation == Collation::Exact && operands.iter().any(|it| matches!(it, Part::Time(_)))
    }

    pub(super) fn passes(&self, document: &Json, mut collation: Collation) -> bool {
        let is_text = matches!(document.member(self.name, Collation::Time), Part::Text(_));
        if self.infers_time(collation) && !is_text {
            collation = Collation::Time;
        }

        let part = document.member(self.name, collation);
        let operand = self.operand.value(collation);
        let is = |accept: fn(Ordering) -> bool| part.filter_order(operand).is_some_and(accept);

        match self.operator {
            Operator::Exists => *part != Part::Missing,
            Operator::Missing => *part == Part::Missing,
            Operator::Equal => part == operand,
            Operator::NotEqual => *part != Part::Missing && part != operand,
            Operator::Less => is(Ordering::is_lt),
            Operator::LessOrEqual => is(Ordering::is_le),
            Operator::Greater => is(Ordering::is_gt),
            Operator::GreaterOrEqual => is(Ordering::is_ge),
            Operator::Contains => part.elements().contains(operand),
            Operator::ContainsAny => {
                part.elements().iter().any(|it| operand.elements().contains(it))
            }
            Operator::OneOf => operand.elements().contains(part),
        }
    }
}

/// A field of an index or an ordering.
#[derive(Clone, Copy, Default)]
pub(super) struct Field {
    pub(super) name: Name,
    pub(super) is_descending: bool,
    pub(super) collation: Collation,
    pub(super) is_each: bool,
}

impl Field {
    pub(super) fn plain(name: Name) -> Self {
        Self { name, ..Self::default() }
    }

    /// Returns the field as the API spells it.
    pub(super) fn expression(&self) -> String {
        let mut text = format!("/{}", self.name);
        if self.is_each {
            text = format!("each({text})");
        }
        match self.collation {
            Collation::Exact => {}
            Collation::Folded => text = format!("nocase({text})"),
            Collation::Time => text = format!("time({text})"),
        }
        if self.is_descending { format!("-{text}") } else { text }
    }
}

impl fmt::Debug for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.expression())
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Index {
    pub(super) name: String,
    /// A pattern if it contains `*`.
    pub(super) prefix: String,
    pub(super) fields: Vec<Field>,
    /// The number of `/` that end a partition's prefix, or 0.
    pub(super) segments: usize,
}

impl Index {
    pub(super) fn has_pattern(&self) -> bool {
        self.prefix.contains('*')
    }

    /// Returns the prefix of the index, or of its partition, that contains all keys with `prefix`.
    pub(super) fn scope<'a>(&self, prefix: &'a str) -> Option<&'a str> {
        let segments =
            if self.has_pattern() { self.prefix.matches('/').count() } else { self.segments };
        let bytes = match segments {
            0 => self.prefix.len(),
            _ => prefix.match_indices('/').nth(segments - 1)?.0 + 1,
        };

        let scope = prefix.get(..bytes)?;
        let mut pairs = self.prefix.split_inclusive('/').zip(scope.split_inclusive('/'));
        pairs.all(|(expected, actual)| expected == "*/" || expected == actual).then_some(scope)
    }
}

/// What a query returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Output {
    #[default]
    Documents,
    Keys,
    Count,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Query {
    pub(super) prefix: String,
    /// The start and the end of a range within the prefix.
    pub(super) bounds: Option<(String, String)>,
    pub(super) tests: Vec<Test>,
    pub(super) sort: Vec<Field>,
    pub(super) ignore_case: Vec<Name>,
    pub(super) as_time: Vec<Name>,
    pub(super) reverse: bool,
    pub(super) output: Output,
    /// The size of a page.
    pub(super) limit: Option<usize>,
    /// The number of results after which the client stops reading pages.
    pub(super) wanted: Option<usize>,
    pub(super) index: Option<String>,
}

impl Query {
    pub(super) fn collation(&self, name: Name) -> Collation {
        if self.as_time.contains(&name) {
            Collation::Time
        } else if self.ignore_case.contains(&name) {
            Collation::Folded
        } else {
            Collation::Exact
        }
    }

    pub(super) fn covers(&self, key: &String) -> bool {
        key.starts_with(&self.prefix)
            && self.bounds.as_ref().is_none_or(|(start, end)| start <= key && key < end)
    }

    /// Compares two rows in the order of the results.
    pub(super) fn order(&self, left: Row<'_>, right: Row<'_>) -> Ordering {
        let directed = |order: Ordering, is_descending: bool| {
            if is_descending == self.reverse { order } else { order.reverse() }
        };

        for field in &self.sort {
            let collation = self.collation(field.name);
            let part = left.1.member(field.name, collation);
            let order = part.sort_order(right.1.member(field.name, collation));
            if order.is_ne() {
                return directed(order, field.is_descending);
            }
        }
        directed(left.0.cmp(right.0), self.sort.last().is_some_and(|field| field.is_descending))
    }

    /// Returns all results, regardless of `wanted`.
    pub(super) fn results<'a>(&self, documents: &'a Documents) -> Vec<Row<'a>> {
        let matches = |(key, document): &Row<'_>| {
            self.covers(key)
                && self.tests.iter().all(|it| it.passes(document, self.collation(it.name)))
        };

        let mut rows: Vec<_> = documents.iter().filter(matches).collect();
        rows.sort_by(|left, right| self.order(*left, *right));
        rows
    }
}
