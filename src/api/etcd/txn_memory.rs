//! Reserves memory for transactions that return ranges. Those with more than a page of records wait
//! in the queue of large reads, like a `Range` of that size.

use kvstore_core::command::etcd::{
    EtcdOperation, EtcdOperationResult, EtcdTxn, RangeQuery, TxnResult,
};
use kvstore_core::error::Result;
use kvstore_db::router::{Freshness, RangeReader, Router};
use kvstore_db::state_machine::etcd::PAGE_BYTES;

use super::range::size_bytes;
use crate::call::Call;

/// The reservation for a transaction of unknown size, which is the most that a log entry returns.
const RESPONSE_BYTES_MAX: usize = 24 << 20;

/// A transaction with more reads or keys than this counts as large, which bounds the estimate's work.
const ESTIMATED_READS_MAX: usize = 256;
const ESTIMATED_KEYS_MAX: u64 = 100_000;

/// True if an operation may return the records of many keys.
pub(super) fn returns_range(txn: &EtcdTxn) -> bool {
    txn.operations().any(|operation| match operation {
        EtcdOperation::Range(query) => {
            query.span.is_range() && !query.count_only && query.limit > 1
        }
        EtcdOperation::Put(_) => false,
        EtcdOperation::Delete { span, returns_previous } => span.is_range() && *returns_previous,
        EtcdOperation::Txn(nested) => returns_range(nested),
    })
}

/// Reserves memory for the response. A transaction cannot be read in pages, so it needs the largest
/// possible size. If that is not free, a small transaction reserves a page instead, so that it does
/// not wait behind large reads.
pub(super) async fn reserve(router: &Router, txn: &EtcdTxn, call: &Call) -> Result<()> {
    // On a small node this is less, but takes the client's whole allowance for large reads.
    let bytes = call.memory.account().map_or(0, |account| account.reservation(RESPONSE_BYTES_MAX));
    if call.memory.try_reserve_large(bytes) {
        return Ok(());
    }

    call.memory.reserve_response(PAGE_BYTES, call.deadline).await?;
    if is_small(router, txn, call).await {
        return Ok(());
    }
    call.memory.reserve_large(bytes, bytes, call.deadline).await
}

/// Estimates by stale reads whether the records of both branches together fit into a page.
async fn is_small(router: &Router, txn: &EtcdTxn, call: &Call) -> bool {
    let queries = queries_of(txn);
    if queries.len() > ESTIMATED_READS_MAX {
        return false;
    }

    let mut bytes = 0;
    let mut keys = 0;
    for query in queries {
        let mut reader = RangeReader::new(query, Freshness::Stale);
        // The transaction itself reports the error, if it concerns the branch that runs.
        let Ok(records) = reader.next(router, call.deadline).await else { return false };

        bytes += size_bytes(&records);
        keys += reader.count();
        if !reader.is_done() || bytes > PAGE_BYTES || keys > ESTIMATED_KEYS_MAX {
            return false;
        }
    }
    true
}

/// Returns a query for each range and delete that returns records.
fn queries_of(txn: &EtcdTxn) -> Vec<RangeQuery> {
    let queries = txn.operations().flat_map(|operation| match operation {
        EtcdOperation::Range(query) if !query.count_only => vec![query.clone()],
        EtcdOperation::Delete { span, returns_previous: true } => {
            vec![RangeQuery::new(span.clone())]
        }
        EtcdOperation::Txn(nested) => queries_of(nested),
        _ => Vec::new(),
    });
    queries.collect()
}

/// Returns the size of the records in `result`.
pub(super) fn result_bytes(result: &TxnResult) -> usize {
    let sizes = result.results.iter().map(|(_, result)| match result {
        EtcdOperationResult::Range(range) => size_bytes(&range.records),
        EtcdOperationResult::Put(previous) => size_bytes(previous.as_slice()),
        EtcdOperationResult::Delete { previous, .. } => size_bytes(previous),
        EtcdOperationResult::Txn(nested) => result_bytes(nested),
    });
    sizes.sum()
}
