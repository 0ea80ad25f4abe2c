//! Encodes scanned rows as the `items` field of a `RangeResponse`. Building the generated messages
//! first would cost two allocations per row.

use std::borrow::Cow;
use std::ops::Range;

use kvstore_core::error::Result;
use kvstore_core::types::{KEY_BYTES_MAX, LeaseId};
use kvstore_storage::util::coding::put_varint;
use prost::encoding::{WireType, encoded_len_varint};

use super::direct_page::PageBuilder;
use super::merge::{ReadPage, invalid_stored_key, stored_key};
use crate::shard::ScannedDocument;

/// The field number in `RangeResponse`.
const ITEMS: u8 = 1;

// The field numbers in `Item`.
const KEY: u8 = 1;
const VALUE: u8 = 2;
const RAW: u8 = 3;
const VERSION: u8 = 4;
const TTL: u8 = 5;
const LEASE: u8 = 6;

/// Allowance for the tags, the lengths and the version of a typical item.
const ITEM_OVERHEAD_BYTES: usize = 20;

/// The items of a page in the protobuf wire format.
#[derive(Default)]
pub(super) struct EncodedItems {
    buffer: Vec<u8>,
    /// The position of the last item's key in `buffer`.
    last_key: Range<usize>,
}

impl EncodedItems {
    /// Appends a field's tag and its varint, which is either the value or the length.
    #[inline]
    fn put_field(&mut self, field: u8, wire_type: WireType, varint: u64) {
        self.buffer.push(field << 3 | wire_type as u8);
        put_varint(&mut self.buffer, varint);
    }

    #[inline]
    fn put_bytes(&mut self, field: u8, bytes: &[u8]) {
        self.put_field(field, WireType::LengthDelimited, bytes.len() as u64);
        self.buffer.extend_from_slice(bytes);
    }
}

impl PageBuilder for EncodedItems {
    fn reserve_rows(&mut self, rows: usize, row_bytes: usize) {
        self.buffer.reserve_exact(rows * (row_bytes + ITEM_OVERHEAD_BYTES));
    }

    #[inline]
    fn push_row(&mut self, row: &ScannedDocument<'_>, with_value: bool) -> Result<()> {
        if !(1..=KEY_BYTES_MAX).contains(&row.key.len()) || !is_utf8(row.key) {
            return Err(invalid_stored_key());
        }

        let content = with_value.then(|| match row.json() {
            Some(text) => (VALUE, lossy_utf8(text)),
            None => (RAW, Cow::Borrowed(row.content())),
        });
        let numbers = [
            (VERSION, Some(row.version().0)),
            (TTL, row.ttl_seconds.map(u64::from)),
            (LEASE, row.lease().map(LeaseId::get)),
        ];

        let length = bytes_field_size(row.key)
            + content.as_ref().map_or(0, |(_, bytes)| bytes_field_size(bytes))
            + numbers.iter().map(|(_, number)| number.map_or(0, field_size)).sum::<usize>();
        self.put_field(ITEMS, WireType::LengthDelimited, length as u64);

        self.put_bytes(KEY, row.key);
        self.last_key = self.buffer.len() - row.key.len()..self.buffer.len();
        if let Some((field, bytes)) = content {
            self.put_bytes(field, &bytes);
        }
        for (field, number) in numbers {
            if let Some(number) = number {
                self.put_field(field, WireType::Varint, number);
            }
        }
        Ok(())
    }

    fn finish(self, more: bool) -> Result<ReadPage> {
        let resume_after = more.then(|| stored_key(&self.buffer[self.last_key])).transpose()?;
        Ok(ReadPage { encoded_items: self.buffer, resume_after, ..ReadPage::default() })
    }
}

/// Returns the size of a tag and a varint.
#[inline]
fn field_size(varint: u64) -> usize {
    1 + encoded_len_varint(varint)
}

#[inline]
fn bytes_field_size(bytes: &[u8]) -> usize {
    field_size(bytes.len() as u64) + bytes.len()
}

/// Checks for ASCII first, which is much faster for short texts.
#[inline]
fn is_utf8(text: &[u8]) -> bool {
    text.is_ascii() || std::str::from_utf8(text).is_ok()
}

/// Replaces invalid UTF-8, because a client would reject the whole response.
#[inline]
fn lossy_utf8(text: &[u8]) -> Cow<'_, [u8]> {
    if is_utf8(text) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(String::from_utf8_lossy(text).into_owned().into_bytes())
}
