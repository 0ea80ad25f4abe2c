//! Batch size limits and the free-space reserve. Every engine checks them before it modifies
//! anything.

use super::{
    BATCH_BYTES_MAX, Error, KEY_BYTES_MAX, Operation, RESERVED_PREFIX, Result, VALUE_BYTES_MAX,
    WriteBatch,
};

/// Returns [`Error::Invalid`] if `batch` exceeds a size limit. The error includes the limit and the
/// actual size.
pub(super) fn check_batch(batch: &WriteBatch) -> Result<()> {
    if !batch.is_unlimited() {
        check("batch", batch.size_bytes(), BATCH_BYTES_MAX)?;
    }
    for operation in batch.operations() {
        match operation {
            Operation::Put { key, value, .. } => {
                check("key", key.len(), KEY_BYTES_MAX)?;
                check("value", value.len(), VALUE_BYTES_MAX)?;
            }
            Operation::Delete { key } => check("key", key.len(), KEY_BYTES_MAX)?,
            Operation::DeleteRange { start, end } => {
                // Range bounds may be one byte longer, to express the successor of a maximum-length
                // key.
                check("range start", start.len(), KEY_BYTES_MAX + 1)?;
                check("range end", end.len(), KEY_BYTES_MAX + 1)?;
            }
        }
    }
    Ok(())
}

/// Returns how many bytes must remain free on disk after `batch`, given a reserve of
/// `reserve_bytes`. A delete-only batch may use three quarters of the reserve, because deletes free
/// up space. A batch still counts as delete-only if it also writes the caller's metadata keys
/// (those that start with `RESERVED_PREFIX`).
pub(super) fn reserve_for(batch: &WriteBatch, reserve_bytes: u64) -> u64 {
    let grows = |operation| match operation {
        Operation::Put { key, .. } => key.first() != Some(&RESERVED_PREFIX),
        Operation::Delete { .. } | Operation::DeleteRange { .. } => false,
    };
    if batch.operations().any(grows) { reserve_bytes } else { reserve_bytes / 4 }
}

fn check(what: &str, bytes: usize, bytes_max: usize) -> Result<()> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Error::Invalid(format!("{what} of {bytes} bytes: at most {bytes_max} are allowed")))
}
