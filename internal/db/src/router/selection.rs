//! The parts of a query that look beyond key bounds: tests, an ordering, a projection and a
//! delimiter.

use std::fmt;

use kvstore_json::{
    Case, Field, FieldTest, MembershipTest, Pointer, SORT_KEY_BYTES_MAX, Test, project, select,
};

use crate::cluster::INDEX_FIELDS_MAX;
use crate::command::fields::{read_bool, read_count, read_many, read_text};
use crate::state_machine::indexes::rows::split_sort_keys;
use crate::types::Value;
use crate::util::coding::{Cursor, put_slice, put_varint};

/// Maximum number of rows that one node examines for one page.
const ROWS_MAX: usize = 100_000;

/// Which documents of a range a read returns, and in what form. Needs `Capability::Documents`.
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
    /// Further tests that a document must pass. This and the next fields are **extensions**, which
    /// need `Capability::Indexes`.
    pub memberships: Vec<MembershipTest>,
    /// The order of the documents, unless it is the key order. Excludes a delimiter.
    pub order: Option<Order>,
    /// True if pages report how they were read.
    pub explain: bool,
    /// The pointers whose strings compare case-folded; see [`Self::ignoring_case`]. This and the next
    /// fields are **options**, which need `Capability::FieldExpressions`.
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
    /// True if all nodes support the options.
    pub has_options: bool,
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
            has_options: false,
        }
    }
}

impl Selection {
    /// Makes the tests and the ordering ignore case at exactly these `pointers`.
    #[must_use]
    pub fn ignoring_case(mut self, mut pointers: Vec<Pointer>) -> Self {
        if pointers == self.ignore_case {
            return self;
        }

        // The fingerprint must not depend on the order of the list.
        pointers.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        pointers.dedup();
        let case = |pointer: &Pointer| {
            if pointers.contains(pointer) { Case::Insensitive } else { Case::Sensitive }
        };

        for test in &mut self.tests {
            *test = test.clone().with_case(case(test.pointer()));
        }
        for test in &mut self.memberships {
            *test = test.clone().with_case(case(test.pointer()));
        }
        for field in self.order.iter_mut().flat_map(|order| &mut order.fields) {
            *field = field.clone().with_case(case(field.pointer()));
        }
        Self { ignore_case: pointers, ..self }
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

    /// True if the selection uses an extension.
    pub(crate) const fn is_extended(&self) -> bool {
        !self.memberships.is_empty() || self.order.is_some() || self.explain
    }

    /// True if requests to peers include the options. A peer that lacks them then rejects the
    /// request instead of running another query.
    pub(super) fn sends_options(&self) -> bool {
        self.has_options || self.index.is_some() || self.has_optional_terms()
    }

    /// True if the results depend on an option.
    fn has_optional_terms(&self) -> bool {
        self.sort_fields().len() > 1 || !self.ignore_case.is_empty()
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
        (self.tests.len() + self.memberships.len() + self.fields.len()).max(1)
    }

    /// Returns the total size of the pointers and operands.
    pub fn text_bytes(&self) -> usize {
        let tests = self.tests.iter().map(|it| it.pointer().as_str().len() + it.operand().len());
        let memberships =
            self.memberships.iter().map(|it| it.pointer().as_str().len() + it.operand().len());
        let pointers = self.fields.iter().chain(self.sort_fields().iter().map(Field::pointer));
        tests.chain(memberships).chain(pointers.map(|it| it.as_str().len())).sum()
    }

    /// Returns `key` up to and including the delimiter, if the key contains the delimiter.
    pub(super) fn common_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        if self.delimiter.is_empty() {
            return None;
        }
        let rest = std::str::from_utf8(key.get(self.delimiter_from..)?).ok()?;
        key.get(..self.delimiter_from + rest.find(&self.delimiter)? + self.delimiter.len())
    }

    /// Encodes everything that affects the results, for the fingerprint in page tokens.
    pub(super) fn encode_fingerprint(&self, buffer: &mut Vec<u8>) {
        self.encode_terms(buffer);
        // Other queries keep the fingerprint that earlier releases gave them.
        if !self.memberships.is_empty() || self.order.is_some() || self.has_optional_terms() {
            self.encode_extended_terms(buffer);
        }
        if self.has_optional_terms() {
            self.encode_optional_terms(buffer);
        }
    }

    fn encode_terms(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.tests.len() as u64);
        for test in &self.tests {
            put_slice(buffer, test.pointer().as_str().as_bytes());
            buffer.push(test.test().code());
            put_slice(buffer, test.operand().as_bytes());
        }
        put_varint(buffer, self.fields.len() as u64);
        for field in &self.fields {
            put_slice(buffer, field.as_str().as_bytes());
        }
        put_slice(buffer, self.delimiter.as_bytes());
        put_varint(buffer, self.delimiter_from as u64);
        buffer.push(self.is_count.into());
    }

    fn encode_extended_terms(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.memberships.len() as u64);
        for test in &self.memberships {
            put_slice(buffer, test.pointer().as_str().as_bytes());
            buffer.push(test.is_one_of().into());
            put_slice(buffer, test.operand().as_bytes());
        }

        buffer.push(self.order.is_some().into());
        if let Some(last) = self.sort_fields().last() {
            put_slice(buffer, last.pointer().as_str().as_bytes());
        }
    }

    fn encode_optional_terms(&self, buffer: &mut Vec<u8>) {
        let leading = self.sort_fields().split_last().map_or(&[][..], |(_, leading)| leading);
        put_varint(buffer, leading.len() as u64);
        for field in leading {
            put_slice(buffer, field.pointer().as_str().as_bytes());
            buffer.push(field.is_descending().into());
        }

        put_varint(buffer, self.ignore_case.len() as u64);
        for pointer in &self.ignore_case {
            put_slice(buffer, pointer.as_str().as_bytes());
        }
    }

    /// Encodes the options for a peer.
    pub(super) fn encode_options(&self, buffer: &mut Vec<u8>) {
        self.encode_optional_terms(buffer);
        put_slice(buffer, self.index.as_deref().unwrap_or_default().as_bytes());
        put_varint(buffer, self.readable_from as u64);
        buffer.extend([self.may_tally, self.is_single_node].map(u8::from));
    }

    /// Adds the options that [`Self::encode_options`] wrote. Returns `None` if they are malformed.
    pub(super) fn decode_options(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut fields = read_many(cursor, |cursor| {
            let field = Field::from(read_pointer(cursor)?);
            Some(if read_bool(cursor)? { field.reversed() } else { field })
        })?;
        if !fields.is_empty() {
            fields.extend(self.order.take()?.fields);
            self.order = Some(Order { fields });
        }

        let ignore_case = read_many(cursor, read_pointer)?;
        self.index = Some(read_text(cursor)?).filter(|name| !name.is_empty()).map(str::to_owned);
        self.readable_from = read_count(cursor)?;
        self.may_tally = read_bool(cursor)?;
        self.is_single_node = read_bool(cursor)?;
        self.has_options = true;

        let is_valid = self.sort_fields().len() <= INDEX_FIELDS_MAX
            && (self.index.is_none() || self.delimiter.is_empty())
            && (self.is_count || !self.may_tally);
        is_valid.then(|| self.ignoring_case(ignore_case))
    }

    /// Encodes the extensions for a peer.
    pub(super) fn encode_extensions(&self, buffer: &mut Vec<u8>) {
        self.encode_extended_terms(buffer);
        if self.order.is_some() {
            put_varint(buffer, self.readable_from as u64);
        }
        buffer.push(self.explain.into());
    }

    /// Adds the extensions that [`Self::encode_extensions`] wrote. Returns `None` if they are
    /// malformed.
    pub(super) fn decode_extensions(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
        self.memberships = read_many(cursor, |cursor| {
            let pointer = read_pointer(cursor)?;
            let new =
                if read_bool(cursor)? { MembershipTest::one_of } else { MembershipTest::contains };
            new(pointer, read_text(cursor)?).ok()
        })?;

        if read_bool(cursor)? {
            self.order = Some(Order { fields: vec![read_pointer(cursor)?.into()] });
            self.readable_from = read_count(cursor)?;
        }
        self.explain = read_bool(cursor)?;

        (self.order.is_none() || self.delimiter.is_empty()).then_some(self)
    }

    /// Encodes the selection without its extensions and options for a peer (`remote/pages.rs`).
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_terms(buffer);
        put_varint(buffer, self.rows_max as u64);
    }

    /// Decodes a selection. Returns `None` if it is malformed.
    pub(super) fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut tests = Vec::new();
        let mut fields = Vec::new();
        for _ in 0..cursor.varint()? {
            let pointer = read_pointer(cursor)?;
            let test = Test::from_code(cursor.u8()?)?;
            tests.push(FieldTest::new(pointer, test, read_text(cursor)?).ok()?);
        }
        for _ in 0..cursor.varint()? {
            fields.push(read_pointer(cursor)?);
        }

        Some(Self {
            tests,
            fields,
            delimiter: read_text(cursor)?.to_owned(),
            delimiter_from: read_count(cursor)?,
            is_count: read_bool(cursor)?,
            rows_max: read_count(cursor)?.min(ROWS_MAX),
            readable_from: usize::MAX,
            ..Self::default()
        })
    }
}

fn read_pointer(cursor: &mut Cursor<'_>) -> Option<Pointer> {
    Pointer::parse(read_text(cursor)?).ok()
}
