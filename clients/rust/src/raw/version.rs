//! Checks the cluster version before a request uses a field that older nodes would ignore. Such a
//! node would, for example, store a leased key permanently or return an unfiltered range.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::failure::Origin;
use super::{Client, Failure};
use crate::proto::v1::condition::Test;
use crate::proto::v1::operation::Kind;
use crate::proto::v1::{GetRingRequest, TxnRequest};

/// How long the check is repeated, because a new cluster briefly reports a lower version.
const STARTUP_WAIT: Duration = Duration::from_secs(3);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster version that introduced key history and comments.
pub(super) const KEY_HISTORY_VERSION: u32 = 6;

/// The cluster version that introduced past reads, history patterns, grace periods and prefix purges.
pub(super) const PAST_READS_VERSION: u32 = 7;

/// The cluster version that introduced `if_exists`.
pub(super) const IF_EXISTS_VERSION: u32 = 7;

/// The cluster version that introduced key patterns, time fields, `contains_any`, aggregates, usage
/// and quotas.
pub(super) const MULTI_TENANCY_VERSION: u32 = 6;

/// Defines methods that check the cluster version, and then call an RPC of the given service.
macro_rules! versioned_calls {
    (
        $service:ident, $version:ident;
        $($(#[$doc:meta])* $visibility:vis fn $name:ident: $rpc:ident($request:ident) -> $response:ident, $policy:ident;)+
    ) => {
        $(
            $(#[$doc])*
            $visibility fn $name(
                &self,
                request: pb::$request,
            ) -> futures::future::BoxFuture<'_, Result<pb::$response, Failure>> {
                Box::pin(async move {
                    let policy = super::CallPolicy::$policy(self.timeout).needs_version($version);
                    self.call(policy, &request, |channel, request| async move {
                        $service(channel).$rpc(request).await
                    })
                    .await
                })
            }
        )+
    };
}
pub(super) use versioned_calls;

impl Client {
    /// Fails if the cluster version is below 3. Only success is cached, so that a running client
    /// notices an upgrade.
    pub(crate) fn require_version_3(&self) -> BoxFuture<'_, Result<(), Failure>> {
        self.require_version_within(3, self.timeout)
    }

    pub(super) fn require_version_within(
        &self,
        required: u32,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            if self.shared.cluster_version.load(Ordering::Acquire) >= required {
                return Ok(());
            }
            let (now, timeout) = (Instant::now(), timeout.min(self.timeout));
            let (client, give_up) =
                (self.with_deadline(now + timeout), now + STARTUP_WAIT.min(timeout / 2));
            let found = loop {
                let version = match client.get_ring(GetRingRequest {}).await {
                    Ok(ring) => ring.cluster_version,
                    Err(failure) if failure.is_unimplemented() => 0,
                    // The caller's own request has not been sent, whatever became of this call.
                    Err(failure) => return Err(Failure { maybe_applied: false, ..failure }),
                };
                match version {
                    _ if version >= required => {
                        // This also publishes the lock TTL that came with the ring.
                        self.shared.cluster_version.fetch_max(version, Ordering::Release);
                        return Ok(());
                    }
                    _ if Instant::now() + RETRY_INTERVAL < give_up => sleep(RETRY_INTERVAL).await,
                    0 => break "a node runs release 0.2.0 or earlier".to_owned(),
                    version => break format!("the cluster has version {version}"),
                }
            };
            let message = format!(
                "this request needs cluster version {required}, but {found}; upgrade all nodes, then run `kvstore cluster upgrade`"
            );
            let failure =
                Failure::new(Code::FailedPrecondition, "FAILED_PRECONDITION", message, false);
            Err(Failure { origin: Origin::VersionCheck, ..failure })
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
