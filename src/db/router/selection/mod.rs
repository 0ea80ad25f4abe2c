//! The parts of a query that look beyond key bounds: tests, an ordering, a projection and a
//! delimiter.

mod encoding;

use std::fmt;

use kvstore_core::cluster::INDEX_FIELDS_MAX;
use kvstore_core::types::Value;
use kvstore_json::{
    Collation, Field, FieldTest, MembershipTest, Pointer, SORT_KEY_BYTES_MAX, is_time, project,
    select,
};

use super::Aggregation;
use crate::state_machine::indexes::rows::split_sort_keys;

/// Maximum number of rows that one node examines for one page.
const ROWS_MAX: usize = 100_000;

/// Which documents of a range a read returns, and in what form.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Selection {
    /// The tests that a document must pass.
    pub tests: Vec<FieldTest>,
    /// The parts to return, of which none contains another. Empty for the whole document.
    pub fields: Vec<Pointer>,
    /// The text that ends a common prefix. Empty if keys are not grouped.
    pub delimiter: String,
    /// The offset in a key at which the search for `delimiter` starts.
    pub delimiter_from: usize,
    /// True if the client receives only the number of items.
    pub is_count: bool,
    /// The number of examined rows after which a node ends its page.
    pub rows_max: usize,
    /// Further tests that a document must pass. This and the next fields are **extensions**.
    pub memberships: Vec<MembershipTest>,
    /// The order of the documents, unless it is the key order. Excludes a delimiter.
    pub order: Option<Order>,
    /// True if pages report how they were read.
    pub explain: bool,
    /// The pointers whose strings compare case-folded; see [`Self::collating`]. This and the next
    /// fields are **options**.
    pub ignore_case: Vec<Pointer>,
    /// The name of the index that every shard must use. Excludes a delimiter.
    pub index: Option<String>,
    /// The length of the shortest prefix of the range's start under which the client may read all
    /// keys, or `usize::MAX` if none is known. In an index with a shorter scope, the query must not
    /// examine the entries of keys outside its range.
    pub readable_from: usize,
    /// True if a count may return a number instead of items (`tally.rs`).
    pub may_tally: bool,
    /// True if one node is expected to read all shards of a tallied page.
    pub is_single_node: bool,
    /// The pointers whose strings compare as times; see [`Self::collating`]. This and the next
    /// fields are **additions**.
    pub as_time: Vec<Pointer>,
    /// What a count totals. Excludes an ordering and a delimiter.
    pub aggregation: Option<Aggregation>,
}

/// An ordering by fields, and then by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// One to [`INDEX_FIELDS_MAX`] fields without `each`, of which the last is ascending.
    pub fields: Vec<Field>,
}

impl Order {
    /// Returns the ordering by `fields` or its opposite, whichever ends with an ascending field, and
    /// true if it is the opposite.
    ///
    /// # Panics
    ///
    /// If there are no fields or too many.
    pub fn normalized(fields: Vec<Field>) -> (Self, bool) {
        assert!((1..=INDEX_FIELDS_MAX).contains(&fields.len()), "an index can serve the ordering");

        if fields.last().is_some_and(Field::is_descending) {
            (Self { fields: fields.into_iter().map(Field::reversed).collect() }, true)
        } else {
            (Self { fields }, false)
        }
    }

    /// Returns the concatenated sort keys of a document. `json` is `None` for a raw value.
    pub(super) fn sort_key(&self, json: Option<&[u8]>) -> Vec<u8> {
        let mut sort_key = Vec::new();
        for field in &self.fields {
            field.push_sort_key(json.and_then(|text| select(text, field.pointer())), &mut sort_key);
        }
        sort_key
    }

    /// True if `bytes` consists of one sort key for each field.
    pub(super) fn is_sort_key(&self, bytes: &[u8]) -> bool {
        split_sort_keys(bytes, self.fields.len()).is_some_and(|(_, rest)| rest.is_empty())
    }
}

impl fmt::Display for Order {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields: Vec<_> = self.fields.iter().map(Field::to_string).collect();
        formatter.write_str(&fields.join(","))
    }
}

impl Default for Selection {
    fn default() -> Self {
        Self {
            tests: Vec::new(),
            fields: Vec::new(),
            delimiter: String::new(),
            delimiter_from: 0,
            is_count: false,
            rows_max: ROWS_MAX,
            memberships: Vec::new(),
            order: None,
            explain: false,
            ignore_case: Vec::new(),
            index: None,
            readable_from: 0,
            may_tally: false,
            is_single_node: false,
            as_time: Vec::new(),
            aggregation: None,
        }
    }
}

impl Selection {
    /// Makes the tests and the ordering ignore case, and compare times, at exactly these pointers.
    #[must_use]
    pub fn collating(mut self, mut ignore_case: Vec<Pointer>, mut as_time: Vec<Pointer>) -> Self {
        if ignore_case == self.ignore_case && as_time == self.as_time {
            return self;
        }

        // The fingerprint must not depend on the order of the lists.
        for pointers in [&mut ignore_case, &mut as_time] {
            pointers.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
            pointers.dedup();
        }

        let collation = |pointer: &Pointer| collation_in(&ignore_case, &as_time, pointer);
        for test in &mut self.tests {
            *test = test.clone().with_collation(collation(test.pointer()));
        }
        for test in &mut self.memberships {
            *test = test.clone().with_collation(collation(test.pointer()));
        }
        for field in self.order.iter_mut().flat_map(|order| &mut order.fields) {
            *field = field.clone().with_collation(collation(field.pointer()));
        }
        Self { ignore_case, as_time, ..self }
    }

    /// Makes each test whose operand is a time compare instants, unless its pointer has a collation.
    /// The ordering is unaffected, because it must match an existing index.
    #[must_use]
    pub fn inferring_times(mut self) -> Self {
        self.tests = self.tests.into_iter().map(FieldTest::inferring_time).collect();
        self.memberships =
            self.memberships.into_iter().map(MembershipTest::inferring_time).collect();
        self
    }

    /// True if an operand of a test is a time.
    pub fn has_time_operand(&self) -> bool {
        self.tests.iter().any(|test| is_time(test.operand().as_bytes()))
            || self.memberships.iter().flat_map(MembershipTest::operands).any(is_time)
    }

    /// Returns how the strings at `pointer` compare.
    pub fn collation(&self, pointer: &Pointer) -> Collation {
        collation_in(&self.ignore_case, &self.as_time, pointer)
    }

    /// Returns the fields of the ordering, if any.
    pub fn sort_fields(&self) -> &[Field] {
        self.order.as_ref().map_or(&[], |order| &order.fields)
    }

    /// Returns the most bytes that the sort keys of that many `items` can take.
    pub fn sort_key_bytes(&self, items: usize) -> usize {
        items.saturating_mul(self.sort_fields().len() * SORT_KEY_BYTES_MAX)
    }

    /// True if a document passes all tests. `json` is `None` for a raw value.
    pub(super) fn matches_text(&self, json: Option<&[u8]>) -> bool {
        self.tests.iter().all(|test| test.matches(json))
            && self.memberships.iter().all(|test| test.matches(json))
    }

    /// True if some documents may fail the selection's tests.
    pub(super) const fn has_tests(&self) -> bool {
        !self.tests.is_empty() || !self.memberships.is_empty()
    }

    /// True if the results depend on an option.
    fn has_optional_terms(&self) -> bool {
        self.sort_fields().len() > 1 || !self.ignore_case.is_empty() || self.has_added_terms()
    }

    /// True if the results depend on an addition.
    pub(super) const fn has_added_terms(&self) -> bool {
        !self.as_time.is_empty() || self.aggregation.is_some()
    }

    /// False if no index can serve the selection.
    pub(super) fn may_use_index(&self) -> bool {
        self.delimiter.is_empty()
            && (self.order.is_some() || self.has_tests() || self.index.is_some())
    }

    /// True if `value` passes all tests.
    pub fn matches(&self, value: &Value) -> bool {
        self.matches_text(match value {
            Value::Json(text) => Some(&text[..]),
            Value::Raw(_) => None,
        })
    }

    /// Returns the requested parts of `value`.
    pub fn project(&self, value: Value) -> Value {
        match value {
            _ if self.fields.is_empty() => value,
            Value::Json(text) => {
                let parts = project(&text, &self.fields, usize::MAX);
                Value::Json(parts.expect("only a size limit can fail a projection").into())
            }
            Value::Raw(_) => Value::Json("{}".into()),
        }
    }

    /// Returns how many bytes a projection can be larger than its document. The parts do not
    /// overlap, so only their names add to the size, and an escaped byte takes at most six.
    pub fn growth_bytes(&self) -> usize {
        let names = self.fields.iter().flat_map(|field| field.as_str().bytes());
        let escaped = names.map(|byte| if matches!(byte, ..b' ' | b'"' | b'\\') { 6 } else { 1 });
        escaped.sum::<usize>() + self.fields.len() * r#"{"":}"#.len()
    }

    /// Returns how often a document is parsed at most, but at least 1.
    pub fn passes(&self) -> usize {
        let tests = self.tests.len() + self.memberships.len();
        (tests + self.fields.len() + usize::from(self.aggregation.is_some())).max(1)
    }

    /// Returns the total size of the pointers and operands.
    pub fn text_bytes(&self) -> usize {
        let tests = self.tests.iter().map(|it| it.pointer().as_str().len() + it.operand().len());
        let memberships =
            self.memberships.iter().map(|it| it.pointer().as_str().len() + it.operand().len());
        tests.chain(memberships).chain(self.output_pointers().map(|it| it.as_str().len())).sum()
    }

    /// Returns the pointers of the projection, the ordering and the aggregation.
    pub fn output_pointers(&self) -> impl Iterator<Item = &Pointer> {
        let columns = self.aggregation.iter().flat_map(Aggregation::columns);
        self.fields.iter().chain(self.sort_fields().iter().chain(columns).map(Field::pointer))
    }

    /// Returns `key` up to and including the delimiter, if the key contains the delimiter.
    pub(super) fn common_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        if self.delimiter.is_empty() {
            return None;
        }
        let rest = std::str::from_utf8(key.get(self.delimiter_from..)?).ok()?;
        key.get(..self.delimiter_from + rest.find(&self.delimiter)? + self.delimiter.len())
    }
}

fn collation_in(ignore_case: &[Pointer], as_time: &[Pointer], pointer: &Pointer) -> Collation {
    if as_time.contains(pointer) {
        Collation::Time
    } else if ignore_case.contains(pointer) {
        Collation::Insensitive
    } else {
        Collation::Sensitive
    }
}
