//! Checks the cluster version before a request uses a field that older nodes would ignore. Such a
//! node would, for example, store a leased key permanently or return an unfiltered range.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use tonic::Code;

use super::call::CallPolicy;
use super::{Client, Failure, kv};
use crate::proto::v1::condition::Test;
use crate::proto::v1::operation::Kind;
use crate::proto::v1::{GetRingRequest, TxnRequest};

impl Client {
    /// Fails if the cluster version is below 3. Only success is cached, so that a running client
    /// notices an upgrade.
    pub(super) fn require_version_3(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            if self.has_version_3.load(Ordering::Relaxed) {
                return Ok(());
            }
            let (policy, request) = (CallPolicy::read(self.timeout), GetRingRequest {});
            let ring = self.call(policy, &request, |channel, request| async move {
                kv(channel).get_ring(request).await
            });
            let found = match ring.await?.cluster_version {
                0 => "a node runs release 0.2.0 or earlier".to_owned(),
                version @ 1..=2 => format!("the cluster has version {version}"),
                _ => {
                    self.has_version_3.store(true, Ordering::Relaxed);
                    return Ok(());
                }
            };
            let message = format!(
                "this request needs cluster version 3, but {found}; upgrade all nodes, then run `kvstore cluster upgrade`"
            );
            Err(Failure::new(Code::FailedPrecondition, "FAILED_PRECONDITION", message, false))
        })
    }
}

/// True if the transaction has a condition, an operation or a field of cluster version 3.
pub(super) fn txn_needs_version_3(txn: &TxnRequest) -> bool {
    let mut tests = txn.conditions.iter().filter_map(|condition| condition.test.as_ref());
    let operations = txn.operations.iter().chain(&txn.otherwise);
    tests.any(|test| matches!(test, Test::Field(_) | Test::Lease(_)))
        || operations.filter_map(|operation| operation.kind.as_ref()).any(|kind| match kind {
            Kind::Put(put) => put.keep_ttl || put.lease.is_some(),
            Kind::Add(add) => add.pointer.is_some() || add.ttl.is_some(),
            Kind::Patch(_) | Kind::Touch(_) => true,
            Kind::Delete(_) | Kind::Get(_) => false,
        })
}
