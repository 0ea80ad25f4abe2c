//! The fields of an aggregation, and the **extract** to which it reduces each document.
//!
//! An extract starts with the group's value (slice, empty: missing). For each field, it then has a
//! byte that is 0 if the document is skipped, or 1 before a decimal or a time (slice).

use kvstore_core::command::fields::{read_bool, read_many, read_text};
use kvstore_core::error::{Error, Result};
use kvstore_json::{Collation, Field, is_time, select_fields};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::decimal::{DIGITS_MAX, Decimal, PLACES_MAX, RangeError};

/// Maximum size of the JSON text of one group's value.
pub(super) const VALUE_BYTES_MAX: usize = 1 << 10;

/// Maximum size of the JSON text of a time.
pub(super) const TIME_BYTES_MAX: usize = 64;

/// What a count computes beside the number of documents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aggregation {
    /// The field to group by, if any, followed by the fields to total.
    columns: Vec<Field>,
    is_grouped: bool,
}

impl Aggregation {
    /// Maximum number of fields to total.
    pub const FIELDS_MAX: usize = 8;

    /// Totals `fields` for each value of `group_by`.
    ///
    /// # Panics
    ///
    /// If there are too many fields.
    pub fn new(group_by: Option<Field>, fields: Vec<Field>) -> Self {
        assert!(fields.len() <= Self::FIELDS_MAX, "the request was validated");
        Self {
            is_grouped: group_by.is_some(),
            columns: group_by.into_iter().chain(fields).collect(),
        }
    }

    /// Returns all fields that are read from a document.
    pub fn columns(&self) -> &[Field] {
        &self.columns
    }

    pub(super) fn group_by(&self) -> Option<&Field> {
        self.columns.first().filter(|_| self.is_grouped)
    }

    pub(super) fn fields(&self) -> &[Field] {
        &self.columns[usize::from(self.is_grouped)..]
    }

    /// Encodes the aggregation for a peer, and for the fingerprint in page tokens.
    pub(in crate::router) fn put(&self, buffer: &mut Vec<u8>) {
        buffer.push(self.is_grouped.into());
        put_varint(buffer, self.columns.len() as u64);
        for column in &self.columns {
            put_slice(buffer, column.to_string().as_bytes());
        }
    }

    /// Decodes an aggregation. Returns `None` if it is malformed.
    pub(in crate::router) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let is_grouped = read_bool(cursor)?;
        let columns = read_many(cursor, |cursor| Field::parse(read_text(cursor)?).ok())?;

        let fields = columns.len().checked_sub(is_grouped.into())?;
        (fields <= Self::FIELDS_MAX).then_some(Self { columns, is_grouped })
    }

    /// Replaces `extract` with that of the document of `key`. `json` is `None` for a raw value.
    ///
    /// # Errors
    ///
    /// LIMIT_EXCEEDED if a number, a time or the group's value is too long.
    pub(in crate::router) fn extract(
        &self,
        key: &[u8],
        json: Option<&[u8]>,
        extract: &mut Vec<u8>,
    ) -> Result<()> {
        let mut parts = [None; Self::FIELDS_MAX + 1];
        if let Some(json) = json {
            select_fields(json, &self.columns, &mut parts);
        }

        let value = parts[0].filter(|_| self.is_grouped).unwrap_or_default();
        if value.len() > VALUE_BYTES_MAX {
            return Err(too_long(key, &self.columns[0], VALUE_BYTES_MAX, value.len(), "bytes"));
        }
        extract.clear();
        put_slice(extract, value);

        for (field, part) in self.fields().iter().zip(&parts[usize::from(self.is_grouped)..]) {
            let part = part.unwrap_or_default();
            if field.collation() == Collation::Time {
                put_time(key, field, part, extract)?;
            } else {
                put_number(key, field, part, extract)?;
            }
        }
        Ok(())
    }
}

fn put_time(key: &[u8], field: &Field, part: &[u8], extract: &mut Vec<u8>) -> Result<()> {
    if !is_time(part) {
        extract.push(0);
        return Ok(());
    }
    if part.len() > TIME_BYTES_MAX {
        return Err(too_long(key, field, TIME_BYTES_MAX, part.len(), "bytes"));
    }

    extract.push(1);
    put_slice(extract, part);
    Ok(())
}

fn put_number(key: &[u8], field: &Field, part: &[u8], extract: &mut Vec<u8>) -> Result<()> {
    if !matches!(part, [b'-' | b'0'..=b'9', ..]) {
        extract.push(0);
        return Ok(());
    }

    let number = Decimal::parse(part).map_err(|error| match error {
        RangeError::Digits(got) => too_long(key, field, DIGITS_MAX, got, "significant digits"),
        RangeError::Places(got) => {
            too_long(key, field, PLACES_MAX, got, "digits on one side of the point")
        }
    })?;
    extract.push(1);
    number.put(extract);
    Ok(())
}

#[cold]
fn too_long(key: &[u8], field: &Field, max: usize, got: usize, unit: &'static str) -> Error {
    // A gRPC status must fit into the response's headers.
    let key = format!("{:.200}", String::from_utf8_lossy(key));
    let pointer = format!("{:.100}", field.pointer().as_str());

    let what = format!("the length of {pointer:?} in the document {key:?}");
    Error::limit("values of an aggregation", &what, max, got, unit)
}
