//! Encodes a selection for peers and for the fingerprint in page tokens. `remote/pages.rs` describes
//! the format.

use kvstore_core::cluster::INDEX_FIELDS_MAX;
use kvstore_core::command::fields::{read_bool, read_count, read_many, read_text};
use kvstore_json::{Field, FieldTest, INFERRED_TIME, MembershipTest, Pointer};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::{Aggregation, Order, ROWS_MAX, Selection};

/// The codes of the membership tests, which may have the bit [`INFERRED_TIME`].
const CONTAINS: u8 = 0;
const ONE_OF: u8 = 1;
const CONTAINS_ANY: u8 = 2;

impl Selection {
    /// Encodes everything that affects the results, for the fingerprint in page tokens.
    pub(in crate::router) fn encode_fingerprint(&self, buffer: &mut Vec<u8>) {
        self.encode_terms(buffer);
        // Other queries keep the fingerprint that earlier releases gave them.
        if !self.memberships.is_empty() || self.order.is_some() || self.has_optional_terms() {
            self.encode_extended_terms(buffer);
        }
        if self.has_optional_terms() {
            self.encode_optional_terms(buffer);
        }
        if self.has_added_terms() {
            self.encode_added_terms(buffer);
        }
    }

    fn encode_terms(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.tests.len() as u64);
        for test in &self.tests {
            put_slice(buffer, test.pointer().as_str().as_bytes());
            buffer.push(test.code());
            put_slice(buffer, test.operand().as_bytes());
        }
        put_pointers(buffer, &self.fields);
        put_slice(buffer, self.delimiter.as_bytes());
        put_varint(buffer, self.delimiter_from as u64);
        buffer.push(self.is_count.into());
    }

    fn encode_extended_terms(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.memberships.len() as u64);
        for test in &self.memberships {
            put_slice(buffer, test.pointer().as_str().as_bytes());
            buffer.push(membership_code(test));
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

        put_pointers(buffer, &self.ignore_case);
    }

    /// Encodes `as_time` and the aggregation.
    pub(in crate::router) fn encode_added_terms(&self, buffer: &mut Vec<u8>) {
        put_pointers(buffer, &self.as_time);
        buffer.push(self.aggregation.is_some().into());
        if let Some(aggregation) = &self.aggregation {
            aggregation.put(buffer);
        }
    }

    /// Adds what [`Self::encode_added_terms`] wrote. Returns `None` if it is malformed.
    pub(in crate::router) fn decode_added_terms(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
        let as_time = read_many(cursor, read_pointer)?;
        if read_bool(cursor)? {
            let is_plain_count = self.is_count && self.order.is_none() && self.delimiter.is_empty();
            self.aggregation = Some(Aggregation::read(cursor).filter(|_| is_plain_count)?);
        }

        let ignore_case = self.ignore_case.clone();
        let is_disjoint = !as_time.iter().any(|pointer| ignore_case.contains(pointer));
        is_disjoint.then(|| self.collating(ignore_case, as_time)).filter(Self::has_added_terms)
    }

    /// Encodes the options for a peer.
    pub(in crate::router) fn encode_options(&self, buffer: &mut Vec<u8>) {
        self.encode_optional_terms(buffer);
        put_slice(buffer, self.index.as_deref().unwrap_or_default().as_bytes());
        put_varint(buffer, self.readable_from as u64);
        buffer.extend([self.may_tally, self.is_single_node].map(u8::from));
    }

    /// Adds the options that [`Self::encode_options`] wrote. Returns `None` if they are malformed.
    pub(in crate::router) fn decode_options(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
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

        let is_valid = self.sort_fields().len() <= INDEX_FIELDS_MAX
            && (self.index.is_none() || self.delimiter.is_empty())
            && (self.is_count || !self.may_tally);
        is_valid.then(|| self.collating(ignore_case, Vec::new()))
    }

    /// Encodes the extensions for a peer.
    pub(in crate::router) fn encode_extensions(&self, buffer: &mut Vec<u8>) {
        self.encode_extended_terms(buffer);
        if self.order.is_some() {
            put_varint(buffer, self.readable_from as u64);
        }
        buffer.push(self.explain.into());
    }

    /// Adds the extensions that [`Self::encode_extensions`] wrote. Returns `None` if they are
    /// malformed.
    pub(in crate::router) fn decode_extensions(mut self, cursor: &mut Cursor<'_>) -> Option<Self> {
        self.memberships = read_many(cursor, |cursor| {
            let pointer = read_pointer(cursor)?;
            let code = cursor.u8()?;
            let new = match code & !INFERRED_TIME {
                CONTAINS => MembershipTest::contains,
                ONE_OF => MembershipTest::one_of,
                CONTAINS_ANY => MembershipTest::contains_any,
                _ => return None,
            };
            let test = new(pointer, read_text(cursor)?).ok()?;
            let test = if code & INFERRED_TIME == 0 { test } else { test.inferring_time() };
            (membership_code(&test) == code).then_some(test)
        })?;

        if read_bool(cursor)? {
            self.order = Some(Order { fields: vec![read_pointer(cursor)?.into()] });
            self.readable_from = read_count(cursor)?;
        }
        self.explain = read_bool(cursor)?;

        (self.order.is_none() || self.delimiter.is_empty()).then_some(self)
    }

    /// Encodes the selection without its extensions and options for a peer (`remote/pages.rs`).
    pub(in crate::router) fn encode(&self, buffer: &mut Vec<u8>) {
        self.encode_terms(buffer);
        put_varint(buffer, self.rows_max as u64);
    }

    /// Decodes a selection. Returns `None` if it is malformed.
    pub(in crate::router) fn decode(cursor: &mut Cursor<'_>) -> Option<Self> {
        let mut tests = Vec::new();
        let mut fields = Vec::new();
        for _ in 0..cursor.varint()? {
            let pointer = read_pointer(cursor)?;
            tests.push(FieldTest::from_code(pointer, cursor.u8()?, read_text(cursor)?)?);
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

fn membership_code(test: &MembershipTest) -> u8 {
    let kind = if test.is_contains_any() {
        CONTAINS_ANY
    } else if test.is_one_of() {
        ONE_OF
    } else {
        CONTAINS
    };
    kind | if test.has_inferred_time() { INFERRED_TIME } else { 0 }
}

fn put_pointers(buffer: &mut Vec<u8>, pointers: &[Pointer]) {
    put_varint(buffer, pointers.len() as u64);
    for pointer in pointers {
        put_slice(buffer, pointer.as_str().as_bytes());
    }
}

fn read_pointer(cursor: &mut Cursor<'_>) -> Option<Pointer> {
    Pointer::parse(read_text(cursor)?).ok()
}
