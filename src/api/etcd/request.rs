//! Converts validated KV requests to commands, and authorizes them.
//!
//! The conversions take the values out of a request, and leave the options that `response` needs.

use std::cmp::Ordering;
use std::mem::take;
use std::ops::RangeInclusive;

use bytes::Bytes;
use kvstore_core::access::{Caller, Grant, Permission, allow};
use kvstore_core::command::etcd::{
    Comparison, EtcdOperation, EtcdPut, EtcdTxn, KeySpan, Operand, PutLease, RangeQuery, Revision,
    SortTarget,
};
use kvstore_core::error::Result;
use kvstore_core::types::{LeaseId, RequestLimits};
use kvstore_db::router::Freshness;
use kvstore_net::proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvstore_net::proto::etcd::etcdserverpb::range_request::{self, SortOrder};
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request as Operation;
use kvstore_net::proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use tonic::Status;

use super::convert::{readable, stored_key, stored_value, writable};
use super::validate;

/// Returns the query that the shard runs for `request`.
pub(super) fn query(request: &RangeRequest) -> RangeQuery {
    let query = literal_query(request);
    if !sorts_after_limit(request) {
        return query;
    }

    let keys_only = !query.reads_values();
    RangeQuery { limit: query.limit + 1, sort: SortTarget::Key, keys_only, ..query }
}

/// True for a sort target without a sort order. etcd then sorts only the first `limit + 1` keys,
/// unless there is no limit or a revision filter makes it read them all.
pub(super) fn sorts_after_limit(request: &RangeRequest) -> bool {
    request.sort_order() == SortOrder::None
        && request.sort_target() != range_request::SortTarget::Key
        && request.limit > 0
        && !validate::has_filters(request)
}

/// Returns the query with the request's own limit and order. A negative limit or revision is unset.
pub(super) fn literal_query(request: &RangeRequest) -> RangeQuery {
    RangeQuery {
        span: KeySpan::from_etcd(&request.key, &request.range_end),
        revision: positive(request.revision),
        limit: positive(request.limit).unwrap_or(u64::MAX),
        sort: match request.sort_target() {
            range_request::SortTarget::Key => SortTarget::Key,
            range_request::SortTarget::Version => SortTarget::Writes,
            range_request::SortTarget::Create => SortTarget::CreateRevision,
            range_request::SortTarget::Mod => SortTarget::ModRevision,
            range_request::SortTarget::Value => SortTarget::Value,
        },
        is_descending: request.sort_order() == SortOrder::Descend,
        keys_only: request.keys_only,
        count_only: request.count_only,
        mod_revisions: filter(request.min_mod_revision, request.max_mod_revision),
        create_revisions: filter(request.min_create_revision, request.max_create_revision),
    }
}

fn positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number.cast_unsigned())
}

/// A negative maximum excludes every key, because revisions start at 1.
fn filter(min: i64, max: i64) -> RangeInclusive<Revision> {
    let max = if max == 0 { Revision::MAX } else { positive(max).unwrap_or(0) };
    positive(min).unwrap_or(0)..=max
}

pub(super) const fn freshness(is_serializable: bool) -> Freshness {
    if is_serializable { Freshness::Stale } else { Freshness::Linearizable }
}

/// True if every operation is a serializable read.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(
        |operation| matches!(&operation.request, Some(Operation::RequestRange(range)) if range.serializable),
    )
}

pub(super) fn put(
    request: &mut PutRequest,
    limits: &RequestLimits,
) -> Result<EtcdOperation, Status> {
    let value = (!request.ignore_value).then(|| stored_value(take(&mut request.value), limits));
    let lease = match LeaseId::new(request.lease.cast_unsigned()) {
        Some(id) => PutLease::Attach(id),
        None if request.ignore_lease => PutLease::Keep,
        None => PutLease::Detach,
    };

    Ok(EtcdOperation::Put(EtcdPut {
        value: value.transpose()?,
        key: stored_key(&request.key, limits)?,
        lease,
        returns_previous: request.prev_kv,
    }))
}

pub(super) fn delete(request: &DeleteRangeRequest) -> EtcdOperation {
    let span = KeySpan::from_etcd(&request.key, &request.range_end);
    EtcdOperation::Delete { span, returns_previous: request.prev_kv }
}

/// Converts a transaction. Its reads of revisions below `oldest` fail as compacted, which matters
/// only for negative revisions, because the shard checks the others.
pub(super) fn txn(
    request: &mut TxnRequest,
    oldest: i64,
    limits: &RequestLimits,
) -> Result<EtcdTxn, Status> {
    let branch = |operations: &mut [RequestOp]| {
        let mut branch = Vec::with_capacity(operations.len());
        for operation in operations.iter_mut().filter_map(|operation| operation.request.as_mut()) {
            branch.push(match operation {
                Operation::RequestRange(range) if range.revision < oldest => {
                    EtcdOperation::Range(RangeQuery { revision: Some(0), ..query(range) })
                }
                Operation::RequestRange(range) => EtcdOperation::Range(query(range)),
                Operation::RequestPut(request) => put(request, limits)?,
                Operation::RequestDeleteRange(request) => delete(request),
                Operation::RequestTxn(nested) => EtcdOperation::Txn(txn(nested, oldest, limits)?),
            });
        }
        Ok::<_, Status>(branch)
    };

    Ok(EtcdTxn {
        comparisons: request.compare.drain(..).map(comparison).collect(),
        success: branch(&mut request.success)?,
        failure: branch(&mut request.failure)?,
    })
}

/// True if `test` holds for an operation of `request`, at any level and in either branch.
pub(super) fn has_operation(request: &TxnRequest, test: &impl Fn(&Operation) -> bool) -> bool {
    request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
        Some(Operation::RequestTxn(nested)) => has_operation(nested, test),
        other => other.as_ref().is_some_and(test),
    })
}

/// Converts a comparison. As in etcd, an operand of another type counts as zero, an unknown target
/// equals its operand, and an unknown operator holds.
fn comparison(compare: Compare) -> Comparison {
    let span = KeySpan::from_etcd(&compare.key, &compare.range_end);
    let constant = |span, holds: bool| {
        let operand = Operand::Writes(-1);
        Comparison { span, operand, expected: Ordering::Greater, is_negated: !holds }
    };

    let (expected, is_negated) = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => (Ordering::Equal, false),
        Ok(CompareResult::NotEqual) => (Ordering::Equal, true),
        Ok(CompareResult::Greater) => (Ordering::Greater, false),
        Ok(CompareResult::Less) => (Ordering::Less, false),
        // A comparison of values still needs a key.
        Err(_) if compare.target == i32::from(CompareTarget::Value) => {
            let operand = Operand::Value(Bytes::new());
            return Comparison { span, operand, expected: Ordering::Less, is_negated: true };
        }
        Err(_) => return constant(span, true),
    };
    let Ok(target) = CompareTarget::try_from(compare.target) else {
        return constant(span, expected.is_eq() && !is_negated);
    };

    Comparison { span, operand: operand(target, compare.target_union), expected, is_negated }
}

fn operand(target: CompareTarget, given: Option<TargetUnion>) -> Operand {
    match (target, given) {
        (CompareTarget::Version, Some(TargetUnion::Version(writes))) => Operand::Writes(writes),
        (CompareTarget::Version, _) => Operand::Writes(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(it))) => {
            Operand::CreateRevision(it)
        }
        (CompareTarget::Create, _) => Operand::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(it))) => Operand::ModRevision(it),
        (CompareTarget::Mod, _) => Operand::ModRevision(0),
        (CompareTarget::Lease, Some(TargetUnion::Lease(id))) => Operand::Lease(id),
        (CompareTarget::Lease, _) => Operand::Lease(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(value),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
    }
}

/// Authorizes all comparisons and both branches, whichever will run. A write that returns previous
/// records also needs read permission.
pub(super) fn authorize(caller: &Caller, txn: &EtcdTxn) -> Result<Grant> {
    let check = |permission| allow(caller, permission).map(drop);

    for comparison in &txn.comparisons {
        check(readable(caller, &comparison.span))?;
    }
    for operation in txn.operations() {
        match operation {
            EtcdOperation::Range(query) => check(readable(caller, &query.span))?,
            EtcdOperation::Put(put) => {
                check(Permission::Write(&put.key))?;
                if put.returns_previous {
                    check(Permission::Read(&put.key))?;
                }
            }
            EtcdOperation::Delete { span, returns_previous } => {
                check(writable(caller, span))?;
                if *returns_previous {
                    check(readable(caller, span))?;
                }
            }
            EtcdOperation::Txn(nested) => authorize(caller, nested).map(drop)?,
        }
    }
    allow(caller, Permission::Known)
}
