//! Storage test helpers, also available to other crates through the `testing` feature: comparable
//! rows, and reproducible property tests ([`property`]).

pub mod property;

use super::{Direction, KeyRange, Reader, WriteBatch};
use crate::util::time::Timestamp;

/// An entry as tests compare it: key, value, expiry in milliseconds.
pub type Row = (Vec<u8>, Vec<u8>, Option<u64>);

/// All entries that `reader` sees in `range`, in order.
pub fn rows_in(reader: &dyn Reader, range: KeyRange<'_>) -> Vec<Row> {
    let mut scan = reader.scan(range, Direction::Forward).expect("scans");
    let mut rows = Vec::new();
    while let Some(entry) = scan.next().expect("reads") {
        let expires_at = entry.expires_at.map(Timestamp::as_millis);
        rows.push((entry.key.to_vec(), entry.value.to_vec(), expires_at));
    }
    rows
}

/// All entries that `reader` sees.
pub fn rows(reader: &dyn Reader) -> Vec<Row> {
    rows_in(reader, KeyRange::ALL)
}

/// A batch of one put that never expires.
pub fn put(key: &[u8], value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(&[key], &[value], None);
    batch
}

/// The value under `key`.
pub fn value(reader: &dyn Reader, key: &[u8]) -> Option<Vec<u8>> {
    reader.get(key).expect("reads").map(|entry| entry.value.to_vec())
}
