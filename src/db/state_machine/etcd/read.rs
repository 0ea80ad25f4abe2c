//! Serves the reads of etcd mode that need no log entry.

use kvstore_core::command::etcd::{EtcdError, EtcdOutcome, EtcdRead, EtcdResponse};
use kvstore_core::error::Result;
use kvstore_storage::engine::Reader;

use super::keyspace::{Keyspace, RecentWrites};
use super::txn::Evaluation;
use crate::state_machine::ChangeLogBounds;
use crate::state_machine::work::WorkBudget;

/// A page ends once its records have this size.
pub const PAGE_BYTES: usize = 4 << 20;

/// Runs `read` on `view`, which must not change meanwhile. A read gets the work budget of one log
/// entry.
///
/// # Errors
///
/// Engine read errors; CORRUPTION if rows are malformed or missing.
pub(crate) fn read_etcd(view: &dyn Reader, read: &EtcdRead) -> Result<EtcdOutcome> {
    let Some(bounds) = ChangeLogBounds::read_stored(view)?.filter(ChangeLogBounds::is_etcd) else {
        return Ok(EtcdOutcome { revision: 0, result: Err(EtcdError::NotInEtcdMode) });
    };

    let recent = RecentWrites::default();
    let mut work = WorkBudget::default();
    work.meters_reads = true;
    let keyspace = Keyspace::new(view, bounds, &recent, &work);

    let result = match read {
        EtcdRead::Status => Ok(EtcdResponse::Compacted(bounds.compacted())),
        EtcdRead::Txn(txn) => {
            debug_assert!(txn.is_read_only(), "writes go through the log");
            let evaluated = Evaluation::run(keyspace, txn, &|_| Ok(Ok(())))?;
            evaluated.map(|(result, _)| EtcdResponse::Txn(result))
        }
        EtcdRead::Page { query, is_continuation } => {
            match keyspace.check(query.revision, *is_continuation) {
                Ok(()) => {
                    // The router counts the keys beyond the limit, because it can cache that count.
                    let (result, resume) = keyspace.range(query, |page| {
                        page.size_bytes() >= PAGE_BYTES
                            || page.has_more() && query.is_in_key_order()
                    })?;
                    Ok(EtcdResponse::Page { result, resume })
                }
                Err(error) => Err(error),
            }
        }
    };
    Ok(EtcdOutcome { revision: bounds.revision(), result })
}
