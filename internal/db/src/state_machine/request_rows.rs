//! Gives a restore access to the request id rows of a shard. `record.rs` defines their format.

use bytes::Bytes;

use super::record::{REQUEST, REQUESTS_END, RecordedOutcome, request_key};
use crate::command::CopiedRow;
use crate::storage::KeyRange;
use crate::types::RequestId;

/// The key range of all request id rows.
pub const fn range() -> KeyRange<'static> {
    KeyRange::new(&REQUEST, Some(&REQUESTS_END))
}

/// Returns the request id in a row key, or `None` if the key is not that of a request id row.
pub fn id_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(&REQUEST)?).ok()
}

/// Builds the row that records `result` for `id`. Returns `None` if either is malformed.
pub fn restored(id: &str, result: Bytes, lives_ms: u64) -> Option<CopiedRow> {
    let key = Bytes::copy_from_slice(&request_key(&RequestId::new(id)?));
    RecordedOutcome::decode(&result)?;
    Some(CopiedRow { key, value: Some(result), lives_ms: Some(lives_ms) })
}
