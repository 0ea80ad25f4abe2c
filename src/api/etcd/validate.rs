//! Validates KV requests. The checks run in etcd's order, so that a request with several faults gets
//! the same error.

use kvstore_net::proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request as Operation;
use kvstore_net::proto::etcd::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tonic::{Code, Status};

use super::errors::etcd_status;

/// Maximum length of each list in a transaction. A nested transaction gets what the longest list
/// of its parent leaves.
const OPERATIONS_MAX: usize = 128;

fn require(condition: bool, text: &str) -> Result<(), Status> {
    if condition { Ok(()) } else { Err(etcd_status(Code::InvalidArgument, text)) }
}

pub(super) fn key(key: &[u8]) -> Result<(), Status> {
    require(!key.is_empty(), "key is not provided")
}

pub(super) fn range(request: &RangeRequest) -> Result<(), Status> {
    key(&request.key)?;

    let is_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    require(is_known, "invalid sort option")
}

pub(super) fn range_stream(request: &RangeRequest) -> Result<(), Status> {
    range(request)?;

    let order = (request.sort_order(), request.sort_target());
    if !matches!(order, (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key)) {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if has_filters(request) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

pub(super) fn has_filters(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision] != [0, 0]
        || [request.min_create_revision, request.max_create_revision] != [0, 0]
}

pub(super) fn put(request: &PutRequest) -> Result<(), Status> {
    key(&request.key)?;
    require(!request.ignore_value || request.value.is_empty(), "value is provided")?;
    require(!request.ignore_lease || request.lease == 0, "lease is provided")
}

pub(super) fn txn(request: &TxnRequest) -> Result<(), Status> {
    txn_within(request, OPERATIONS_MAX)?;

    for branch in [&request.success, &request.failure] {
        unique_writes(branch)?;
    }
    Ok(())
}

fn txn_within(request: &TxnRequest, operations_max: usize) -> Result<(), Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    require(longest <= operations_max, "too many operations in txn request")?;

    for comparison in &request.compare {
        key(&comparison.key)?;
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Operation::RequestRange(request)) => range(request),
            Some(Operation::RequestPut(request)) => put(request),
            Some(Operation::RequestDeleteRange(request)) => key(&request.key),
            Some(Operation::RequestTxn(nested)) => txn_within(nested, operations_max - longest),
            None => require(false, "key not found"),
        }?;
    }
    Ok(())
}

/// The writes of a branch at all levels, each with the index of the operation that contains it.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<(&'a [u8], usize)>,
    deletes: Vec<(&'a DeleteRangeRequest, usize)>,
}

impl<'a> Writes<'a> {
    fn add(&mut self, operation: &'a RequestOp, index: usize) {
        match &operation.request {
            Some(Operation::RequestPut(put)) => self.puts.push((&put.key, index)),
            Some(Operation::RequestDeleteRange(delete)) => self.deletes.push((delete, index)),
            Some(Operation::RequestTxn(nested)) => {
                for operation in nested.success.iter().chain(&nested.failure) {
                    self.add(operation, index);
                }
            }
            Some(Operation::RequestRange(_)) | None => {}
        }
    }

    /// True if one operation of `branch` puts a key that another one puts or deletes. Writes with
    /// the same index belong to one nested transaction, in which they may exclude each other.
    ///
    /// etcd overlooks two cases, which are therefore allowed: a delete without an upper bound, and a
    /// delete in one nested transaction of a key that an earlier nested transaction puts.
    fn has_conflict(mut self, branch: &[RequestOp]) -> bool {
        self.puts.sort_unstable();
        let puts = &self.puts;
        if puts.windows(2).any(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1) {
            return true;
        }

        let is_nested =
            |index: usize| matches!(branch[index].request, Some(Operation::RequestTxn(_)));
        let is_allowed = |put, delete| put <= delete && is_nested(put) && is_nested(delete);
        self.deletes.iter().any(|(delete, index)| {
            let rest = &puts[puts.partition_point(|(key, _)| *key < &delete.key[..])..];
            let covered = rest.partition_point(|(key, _)| match &delete.range_end[..] {
                [] => *key == delete.key,
                end => *key < end,
            });
            rest[..covered].iter().any(|(_, put)| !is_allowed(*put, *index))
        })
    }
}

/// Checks that no path through a branch puts a key twice, or both puts and deletes it.
fn unique_writes(branch: &[RequestOp]) -> Result<(), Status> {
    if branch.len() > 1 {
        let mut writes = Writes::default();
        for (index, operation) in branch.iter().enumerate() {
            writes.add(operation, index);
        }
        require(!writes.has_conflict(branch), "duplicate key given in txn request")?;
    }

    for operation in branch {
        if let Some(Operation::RequestTxn(nested)) = &operation.request {
            unique_writes(&nested.success)?;
            unique_writes(&nested.failure)?;
        }
    }
    Ok(())
}
