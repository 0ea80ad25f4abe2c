//! etcd's Lock service, and the queue of candidates that it shares with the Election service.
//!
//! A candidate is the key `NAME/LEASE`, with the lease id in hexadecimal, attached to that lease. The
//! candidate with the lowest create revision holds the lock. Every other candidate watches only its
//! predecessor, so a release wakes one waiter. clientv3's `concurrency` package uses the same keys,
//! so its locks and these exclude each other.

use std::cmp::Ordering;

use bytes::Bytes;
use kvstore_core::access::Permission;
use kvstore_core::command::LeaseUser;
use kvstore_core::command::etcd::{
    Comparison, EtcdError, EtcdOperation, EtcdOperationResult, EtcdPut, EtcdTxn, KeySpan, Operand,
    PutLease, RangeQuery, Record, Revision, SortTarget, TxnResult,
};
use kvstore_core::operations::Rpc;
use kvstore_core::types::{Key, LeaseId, Value};
use kvstore_db::router::{EtcdFailure, Freshness, Router};
use kvstore_db::tasks::spawn;
use kvstore_net::proto::etcd::v3lockpb::lock_server::Lock;
use kvstore_net::proto::etcd::v3lockpb::{
    LockRequest, LockResponse, UnlockRequest, UnlockResponse,
};
use tonic::{Code, Request, Response, Status};

use super::convert::{key_bytes, stored_key, stored_value, writable};
use super::errors::{etcd_status, to_status};
use super::lease::lease_id;
use super::watch::RangeObserver;
use super::{EtcdService, Reply, etcd_methods};
use crate::call::Call;

/// The TTL in seconds of the lease that is granted for a request without one.
pub(super) const DEFAULT_TTL: i64 = 60;

/// A key in the queue of a lock or an election.
pub(super) struct Candidate {
    pub(super) key: Key,
    pub(super) lease: LeaseId,
    pub(super) create_revision: Revision,
    /// The store's revision when the call joined the queue.
    pub(super) joined_at: Revision,
    /// The revision at which the candidate was found to be first.
    pub(super) won_at: Revision,
}

/// Deletes a candidate's key if its call is cancelled, because nobody would release the lock.
struct Withdrawal {
    service: EtcdService,
    router: Router,
    /// The transaction that deletes the key, or `None` if the key stays.
    txn: Option<EtcdTxn>,
}

impl Lock for EtcdService {
    etcd_methods! {
        lock(LockRequest) -> LockResponse = serve_lock;
        unlock(UnlockRequest) -> UnlockResponse = serve_unlock;
    }
}

impl EtcdService {
    async fn serve_lock(&self, request: Request<LockRequest>) -> Reply<LockResponse> {
        let interruption = self.interruption(&request);
        let (request, call) = self.call(request)?;

        let winner =
            self.wait_in_queue(&request.name, request.lease, None, &call, interruption).await?;
        let winner = winner.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(LockResponse {
            header: self.header(winner.won_at),
            key: key_bytes(winner.key),
        }))
    }

    async fn serve_unlock(&self, request: Request<UnlockRequest>) -> Reply<UnlockResponse> {
        let (request, call) = self.call(request)?;
        self.observed(Rpc::Delete, call.etcd_subject(&request.key), async {
            let span = single_key(&request.key)?;
            let router = self.authorize(&call.caller, writable(&call.caller, &span))?;

            let txn = EtcdTxn::of(EtcdOperation::Delete { span, returns_previous: false });
            let (revision, _) = run(self, router, txn, &call).await?;
            Ok(Response::new(UnlockResponse { header: self.header(revision) }))
        })
        .await
    }

    /// Joins the queue `name`, unless the lease is already in it, and waits to become first. `value`
    /// replaces the value of the candidate's key. Returns `None` if the key was deleted meanwhile.
    ///
    /// The wait has no deadline, because the client ends it by cancelling the call.
    pub(super) async fn wait_in_queue(
        &self,
        name: &[u8],
        lease: i64,
        value: Option<Bytes>,
        call: &Call,
        interruption: impl Future<Output = Status> + Send + 'static,
    ) -> Result<Option<Candidate>, Status> {
        let queue = queue_span(name);
        let mut observer = RangeObserver::new(self, call, queue.clone(), interruption)?;
        let value = value.map(|value| stored_value(value, self.api.limits())).transpose()?;

        let key_of = |lease| stored_key(&candidate_key(name, lease), self.api.limits());
        let lease = if let Some(lease) = lease_id(lease) {
            lease
        } else {
            // Check the longest possible key first, so that a bad request leaves no lease behind.
            self.authorize(&call.caller, Permission::Write(&key_of(i64::MAX)?))?;
            self.grant(None, DEFAULT_TTL, call).await?.0
        };
        let key = key_of(lease.get().cast_signed())?;
        let router = self.authorize(&call.caller, Permission::Write(&key))?;

        // The task outlives a cancelled call, so that it can withdraw a key that it has created.
        let join = join_queue(
            self.clone(),
            router.clone(),
            call.clone(),
            (key, lease, value),
            queue.clone(),
        );
        let joined =
            spawn(join).await.map_err(|_| etcd_status(Code::Unavailable, "server stopped"))?;
        let (mut candidate, is_first, mut withdrawal) = joined?;

        let won_at = if is_first {
            Ok(Some(candidate.won_at))
        } else {
            wait_for_predecessors(&mut observer, &candidate, &queue).await
        };
        match won_at {
            Ok(won_at) => {
                withdrawal.txn = None;
                candidate.won_at = won_at.unwrap_or(0);
                Ok(won_at.map(|_| candidate))
            }
            // Delete the key before responding, because the client may retry with the same lease.
            Err(status) => {
                withdrawal.run().await;
                Err(status)
            }
        }
    }
}

impl Withdrawal {
    fn run(&mut self) -> impl Future<Output = ()> + use<> {
        let txn = self.txn.take();
        let router = self.router.clone();
        let deadline = self.service.deadline();

        async move {
            if let Some(txn) = txn
                && let Err(error) =
                    router.etcd_txn(txn, LeaseUser::Any, Freshness::Linearizable, deadline).await
            {
                tracing::warn!(
                    ?error,
                    "cannot delete the key of an abandoned lock or campaign; it remains until its lease ends"
                );
            }
        }
    }
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        if self.txn.is_some()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.run());
        }
    }
}

/// Creates or updates a candidate's key. Also returns whether the candidate is first.
async fn join_queue(
    service: EtcdService,
    router: Router,
    call: Call,
    (key, lease, value): (Key, LeaseId, Option<Value>),
    queue: KeySpan,
) -> Result<(Candidate, bool, Withdrawal), Status> {
    let span = KeySpan::One(key.clone());
    let put = |value| put_operation(key.clone(), value, lease);
    let reads = [keys_of(span.clone()), first_of(queue, true)].map(EtcdOperation::Range);

    // An unchanged value is not written again, because observers would see a new proclamation.
    let update = value.clone().map(|value| {
        let comparisons = vec![equals(span.clone(), Operand::Value(value.bytes().clone()))];
        EtcdOperation::Txn(EtcdTxn { comparisons, success: Vec::new(), failure: vec![put(value)] })
    });
    let create = put(value.unwrap_or(Value::Raw(Bytes::new())));
    let txn = EtcdTxn {
        comparisons: vec![equals(span.clone(), Operand::CreateRevision(0))],
        success: [create].into_iter().chain(reads.clone()).collect(),
        failure: update.into_iter().chain(reads).collect(),
    };

    let (revision, result) = service
        .observed(Rpc::Txn, call.subject(key.as_str()), run(&service, &router, txn, &call))
        .await?;
    let is_new = result.succeeded;
    let has_updated = matches!(
        result.results.first(),
        Some((_, EtcdOperationResult::Txn(update))) if !update.succeeded
    );
    let [Some(own), Some(first)] = last_records(result) else {
        return Err(Status::internal("the transaction did not return the candidate's key"));
    };

    // A lease that already held the lock keeps it, even if this call is cancelled.
    let create_revision = own.meta.create_revision;
    let is_first = first.meta.create_revision == create_revision;
    let txn =
        (is_new || !is_first).then(|| delete_if_created_at(span, create_revision.cast_signed()));

    // etcd updates the value in a second transaction, and reports the revision of the first.
    let joined_at = revision - u64::from(has_updated);
    let candidate = Candidate { key, lease, create_revision, joined_at, won_at: revision };
    Ok((candidate, is_first, Withdrawal { service, router, txn }))
}

/// Returns the revision at which `candidate` is first, or `None` if its key was deleted.
async fn wait_for_predecessors(
    observer: &mut RangeObserver,
    candidate: &Candidate,
    queue: &KeySpan,
) -> Result<Option<Revision>, Status> {
    let own = keys_of(KeySpan::One(candidate.key.clone()));
    let predecessor = RangeQuery {
        is_descending: true,
        create_revisions: 0..=candidate.create_revision - 1,
        ..first_of(queue.clone(), true)
    };
    let read = EtcdTxn {
        success: [own, predecessor].map(EtcdOperation::Range).into(),
        ..EtcdTxn::default()
    };

    loop {
        let (revision, result) = observer.read(&read).await?;
        let [own, predecessor] = last_records(result);
        if own.is_none_or(|own| own.meta.create_revision != candidate.create_revision) {
            return Ok(None);
        }
        let Some(predecessor) = predecessor else { return Ok(Some(revision)) };

        observer.watch(KeySpan::One(predecessor.key), revision);
        while let Some(events) = observer.next_events().await? {
            if events.iter().any(|(_, event)| event.current.is_none()) {
                break;
            }
        }
    }
}

/// Runs a transaction for a lock or an election. etcd's services of that kind are clients of its KV
/// service, and return its errors without their status code.
pub(super) async fn run(
    service: &EtcdService,
    router: &Router,
    txn: EtcdTxn,
    call: &Call,
) -> Result<(Revision, TxnResult), Status> {
    let user = service.txn_user(&txn, &call.caller);
    let result = router.etcd_txn(txn, user, Freshness::Linearizable, call.deadline).await;
    result.map_err(|failure| match failure {
        EtcdFailure::Rejected(EtcdError::LeaseNotFound) => {
            Status::unknown(to_status(failure).message())
        }
        other => to_status(other),
    })
}

/// Returns the span of a key that a client has received from Lock or Campaign.
pub(super) fn single_key(key: &[u8]) -> Result<KeySpan, Status> {
    if key.is_empty() {
        return Err(etcd_status(Code::Unknown, "key is not provided"));
    }
    Ok(KeySpan::from_etcd(key, &[]))
}

/// Returns the keys that start with `name` and a slash.
pub(super) fn queue_span(name: &[u8]) -> KeySpan {
    KeySpan::from_etcd(&[name, b"/"].concat(), &[name, b"0"].concat())
}

/// Formats a negative id with a minus sign, as Go does.
fn candidate_key(name: &[u8], lease: i64) -> Vec<u8> {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat()
}

/// Returns a query for the candidate with the lowest create revision.
pub(super) fn first_of(queue: KeySpan, keys_only: bool) -> RangeQuery {
    RangeQuery { limit: 1, sort: SortTarget::CreateRevision, keys_only, ..RangeQuery::new(queue) }
}

fn keys_of(span: KeySpan) -> RangeQuery {
    RangeQuery { keys_only: true, ..RangeQuery::new(span) }
}

pub(super) const fn equals(span: KeySpan, operand: Operand) -> Comparison {
    Comparison { span, operand, expected: Ordering::Equal, is_negated: false }
}

pub(super) fn put_operation(key: Key, value: Value, lease: LeaseId) -> EtcdOperation {
    let lease = PutLease::Attach(lease);
    EtcdOperation::Put(EtcdPut { key, value: Some(value), lease, returns_previous: false })
}

/// Returns a transaction that deletes a key, unless it has been created again since `revision`.
pub(super) fn delete_if_created_at(span: KeySpan, revision: i64) -> EtcdTxn {
    EtcdTxn {
        comparisons: vec![equals(span.clone(), Operand::CreateRevision(revision))],
        ..EtcdTxn::of(EtcdOperation::Delete { span, returns_previous: false })
    }
}

/// Returns the record that each of a transaction's last `N` operations has read.
pub(super) fn last_records<const N: usize>(mut result: TxnResult) -> [Option<Record>; N] {
    let mut last = result.results.drain(result.results.len().saturating_sub(N)..);
    std::array::from_fn(|_| match last.next()? {
        (_, EtcdOperationResult::Range(mut range)) => range.records.pop(),
        _ => None,
    })
}
