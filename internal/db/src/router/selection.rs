//! The parts of a query that look beyond key bounds: tests, an ordering, a projection and a
//! delimiter.

use kvstore_json::{FieldTest, MembershipTest, Pointer, Test, project};

use crate::command::fields::{read_bool, read_count, read_many, read_text};
use crate::types::Value;
use crate::util::coding::{Cursor, put_slice, put_varint};

/// Maximum number of rows that one node examines for one page.
const ROWS_MAX: usize = 100_000;

/// Which documents of a range a read returns, and in what form. Needs `Capability::Documents`.
#[derive(Debug, Clone, PartialEq, Eq)]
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
}

/// An ordering by a field, and then by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    pub field: Pointer,
    /// The length of the shortest prefix of the range's start under which the client may read all
    /// keys. The query cannot use an index with a shorter scope.
    pub readable_from: usize,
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
        }
    }
}

impl Selection {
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

    /// False if no index can serve the selection.
    pub(super) fn may_use_index(&self) -> bool {
        let has_equality = || self.tests.iter().any(|test| test.test() == Test::Equal);
        self.delimiter.is_empty() && (self.order.is_some() || has_equality())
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
        let pointers = self.fields.iter().chain(self.order.as_ref().map(|order| &order.field));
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
        if !self.memberships.is_empty() || self.order.is_some() {
            self.encode_extended_terms(buffer);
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
        if let Some(order) = &self.order {
            put_slice(buffer, order.field.as_str().as_bytes());
        }
    }

    /// Encodes the extensions for a peer.
    pub(super) fn encode_extensions(&self, buffer: &mut Vec<u8>) {
        self.encode_extended_terms(buffer);
        if let Some(order) = &self.order {
            put_varint(buffer, order.readable_from as u64);
        }
        buffer.push(self.explain.into());
    }

    /// Adds the extensions that [`Self::encode_extensions`] wrote. Returns `None` if they are
    /// malformed.
    pub(super) fn decode_extensions(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
        self.memberships = read_many(cursor, |cursor| {
            let pointer = Pointer::parse(read_text(cursor)?).ok()?;
            let new =
                if read_bool(cursor)? { MembershipTest::one_of } else { MembershipTest::contains };
            new(pointer, read_text(cursor)?).ok()
        })?;

        if read_bool(cursor)? {
            let field = Pointer::parse(read_text(cursor)?).ok()?;
            self.order = Some(Order { field, readable_from: read_count(cursor)? });
        }
        self.explain = read_bool(cursor)?;

        (self.order.is_none() || self.delimiter.is_empty()).then_some(self)
    }

    /// Encodes the selection without its extensions for a peer; `remote.rs` describes the format.
    pub(super) fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_terms(buffer);
        put_varint(buffer, self.rows_max as u64);
    }

    /// Decodes a selection. Returns `None` if it is malformed.
    pub(super) fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut tests = Vec::new();
        let mut fields = Vec::new();
        for _ in 0..cursor.varint()? {
            let pointer = Pointer::parse(read_text(cursor)?).ok()?;
            let test = Test::from_code(cursor.u8()?)?;
            tests.push(FieldTest::new(pointer, test, read_text(cursor)?).ok()?);
        }
        for _ in 0..cursor.varint()? {
            fields.push(Pointer::parse(read_text(cursor)?).ok()?);
        }

        Some(Self {
            tests,
            fields,
            delimiter: read_text(cursor)?.to_owned(),
            delimiter_from: read_count(cursor)?,
            is_count: read_bool(cursor)?,
            rows_max: read_count(cursor)?.min(ROWS_MAX),
            ..Self::default()
        })
    }
}
