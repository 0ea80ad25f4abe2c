//! etcd's Lease service. Lease ids are the native ids, cast to signed numbers. As in the native API,
//! only a lease's owner and administrators may use it. The shard also checks the lease's keys.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, try_join};
use futures::stream::{self, BoxStream, ReadyChunks};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use kvstore_core::access::{Caller, Permission};
use kvstore_core::cluster::key_hash;
use kvstore_core::command::etcd::{EtcdError, EtcdOperation, EtcdTxn, PutLease, Revision};
use kvstore_core::command::{LeaseUser, TtlSeconds, new_lease_id};
use kvstore_core::operations::Rpc;
use kvstore_core::telemetry::Subject;
use kvstore_core::types::LeaseId;
use kvstore_db::budget::Share;
use kvstore_db::raft::types::random_id;
use kvstore_db::router::{EtcdFailure, Freshness, LeaseLimit, Router};
use kvstore_db::shard::leases::LiveLease;
use kvstore_net::proto::etcd::etcdserverpb::lease_server::Lease;
use kvstore_net::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status, Streaming};

use super::convert::key_bytes;
use super::errors::{etcd_status, to_status};
use super::{EtcdService, Reply, etcd_methods};
use crate::call::Call;
use crate::etcd::paths::KEPT_BUFFER_BYTES;
use crate::grpc::buffers::{ResponseStream, streaming};
use crate::kv::leases::{WRITER, lease_user};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::subject::CallSubject;

/// Shorter TTLs are raised to this many seconds, as in etcd with its default election timeout.
const TTL_MIN: i64 = 2;

/// Maximum number of pipelined keep-alive requests that one command renews.
const RENEWALS_MAX: usize = 1_000;

/// Memory that a renewal uses until its response is encoded.
const RENEWAL_BYTES: usize = 256;

/// The number of leases that are listed per read.
const LIST_PAGE: usize = 10_000;

/// The state of a keep-alive stream.
struct KeepAlive {
    service: EtcdService,
    caller: Caller,
    requests: ReadyChunks<BoxStream<'static, Result<LeaseKeepAliveRequest, Status>>>,
    interruption: BoxFuture<'static, Status>,
    /// The results for one batch of requests, in order.
    ready: VecDeque<Result<LeaseKeepAliveResponse, Status>>,
    /// Charged for the current batch.
    memory: CallMemory,
}

impl Lease for EtcdService {
    type LeaseKeepAliveStream = ResponseStream<LeaseKeepAliveResponse>;

    etcd_methods! {
        lease_grant(LeaseGrantRequest) -> LeaseGrantResponse = serve_lease_grant;
        lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse = serve_lease_revoke;
        lease_keep_alive(Streaming<LeaseKeepAliveRequest>) -> ResponseStream<LeaseKeepAliveResponse> = serve_lease_keep_alive;
        lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = serve_lease_time_to_live;
        lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse = serve_lease_leases;
    }
}

impl EtcdService {
    async fn serve_lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Reply<LeaseGrantResponse> {
        let (request, call) = self.call(request)?;
        let ttl = request.ttl.max(TTL_MIN);
        let (id, revision) = self.grant(lease_id(request.id), ttl, &call).await?;

        let id = id.get().cast_signed();
        Ok(Response::new(LeaseGrantResponse {
            header: self.header(revision),
            id,
            ttl,
            error: String::new(),
        }))
    }

    async fn serve_lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Reply<LeaseRevokeResponse> {
        let (request, call) = self.call(request)?;
        self.observed(Rpc::RevokeLease, call.subject(""), async {
            let router = self.authorize(&call.caller, WRITER)?;
            let id = lease_id(request.id).ok_or_else(|| to_status(EtcdError::LeaseNotFound))?;
            let revision = router
                .etcd()
                .etcd_revoke(id, self.api.lease_writer(&call.caller), call.deadline)
                .await
                .map_err(to_status)?;
            Ok(Response::new(LeaseRevokeResponse { header: self.header(revision) }))
        })
        .await
    }

    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    async fn serve_lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Reply<ResponseStream<LeaseKeepAliveResponse>> {
        let interruption = self.interruption(&request).boxed();
        let (requests, call) = self.stream_call(request)?;

        let state = Box::new(KeepAlive {
            service: self.clone(),
            memory: call.memory.sibling(0).map_err(to_status)?,
            caller: call.caller,
            requests: requests.ready_chunks(RENEWALS_MAX),
            interruption,
            ready: VecDeque::new(),
        });
        let responses = stream::try_unfold(state, |mut state| async {
            Ok(state.next().await?.map(|response| (response, state)))
        });
        Ok(streaming(self.api.counted("grpc", responses), KEPT_BUFFER_BYTES))
    }

    async fn serve_lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Reply<LeaseTimeToLiveResponse> {
        let (request, call) = self.call(request)?;
        self.observed(Rpc::GetLease, call.subject(""), async {
            let router = self.authorize(&call.caller, Permission::Known)?;
            let ids = Vec::from_iter(lease_id(request.id));
            let (revision, mut leases) = find(router, ids.clone(), call.deadline).await?;
            if leases.first().is_some_and(|lease| !lease_user(&call.caller).may_use(&lease.owner)) {
                return Err(to_status(EtcdError::LeaseNotOwned));
            }

            let mut keys = Vec::new();
            if let Some(lease) = leases.first().filter(|_| request.keys) {
                keys = self.attached_keys(router, lease.id, &call).await?;
                // If the lease has ended meanwhile, some of its keys are missing.
                leases =
                    router.etcd().etcd_find_leases(ids, call.deadline).await.map_err(to_status)?;
            }

            let missing = LeaseTimeToLiveResponse {
                header: self.header(revision),
                id: request.id,
                ttl: -1,
                ..LeaseTimeToLiveResponse::default()
            };
            let response = match leases.first() {
                Some(lease) => LeaseTimeToLiveResponse {
                    ttl: seconds_left(lease),
                    granted_ttl: lease.ttl.get().into(),
                    keys,
                    ..missing
                },
                None => missing,
            };
            Ok(Response::new(call.memory.hold(response)))
        })
        .await
    }

    async fn serve_lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Reply<LeaseLeasesResponse> {
        let (_, call) = self.call(request)?;
        self.observed(Rpc::ListLeases, call.subject(""), async {
            let router = self.authorize(&call.caller, Permission::Known)?;
            let leases = leases_by_deadline(router, &call).await?;
            let bounds = router
                .etcd()
                .etcd_revisions(Freshness::Linearizable, call.deadline)
                .await
                .map_err(to_status)?;

            let leases =
                leases.into_iter().map(|(_, id)| LeaseStatus { id: id.get().cast_signed() });
            let response = LeaseLeasesResponse {
                header: self.header(bounds.current),
                leases: leases.collect(),
            };
            Ok(Response::new(call.memory.hold(response)))
        })
        .await
    }

    /// Returns the user for the command of `txn`. Only a put with a lease needs the permissions.
    pub(super) fn txn_user(&self, txn: &EtcdTxn, caller: &Caller) -> LeaseUser {
        if attaches_key(txn) { self.api.lease_writer(caller) } else { lease_user(caller) }
    }

    /// Creates a lease with the id `chosen`, or else with a generated id.
    pub(super) async fn grant(
        &self,
        chosen: Option<LeaseId>,
        ttl: i64,
        call: &Call,
    ) -> Result<(LeaseId, Revision), Status> {
        self.observed(Rpc::GrantLease, call.subject(""), async {
            let router = self.authorize(&call.caller, WRITER)?;
            let ttl = u32::try_from(ttl).ok().and_then(TtlSeconds::new);
            let ttl = ttl.ok_or_else(|| etcd_status(Code::OutOfRange, "too large lease TTL"))?;
            let owner = call.caller.principal().unwrap_or_default();
            let limit = LeaseLimit::DEFAULT;
            let now_ms = self.node().map_or(0, |node| node.events().now().as_millis());

            // A grant fails at the deadline, which bounds the retries.
            loop {
                let random = || key_hash(random_id().as_bytes());
                let id = chosen.unwrap_or_else(|| generated_id(now_ms, random()));
                match router.etcd().etcd_grant(id, ttl, owner, limit, call.deadline).await {
                    Err(EtcdFailure::Rejected(EtcdError::LeaseExists)) if chosen.is_none() => {}
                    revision => return Ok((id, revision.map_err(to_status)?)),
                }
            }
        })
        .await
    }

    /// Reads all keys of a lease. Fails, instead of omitting keys, if the caller may not read one of
    /// them or if they exceed its share of memory.
    async fn attached_keys(
        &self,
        router: &Router,
        id: LeaseId,
        call: &Call,
    ) -> Result<Vec<Bytes>, Status> {
        let mut charge = call.memory.account().map(|account| account.force(0));
        let mut bytes = 0;
        let mut keys = Vec::new();
        let mut from = None;

        loop {
            let (page, next) =
                router.etcd().etcd_lease_keys(id, from, call.deadline).await.map_err(to_status)?;
            for key in page {
                self.authorize(&call.caller, Permission::Read(&key))?;
                bytes += key.as_bytes().len() + ELEMENT_BYTES;
                keys.push(key_bytes(key));
            }
            if let Some(charge) = &mut charge {
                charge.resize(bytes, Share::TwoThirds).map_err(to_status)?;
            }

            from = next;
            if from.is_none() {
                return Ok(keys);
            }
        }
    }
}

impl KeepAlive {
    /// Returns the next response, or `None` once the client has closed the stream.
    async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        let Self { service, caller, requests, interruption, ready, memory } = self;
        if ready.is_empty() {
            ready.shrink_to_fit();
            memory.release_request();

            let batch = async {
                let Some(mut requests) = requests.next().await else { return Ok(VecDeque::new()) };
                requests.shrink_to_fit();
                memory.charge_batch(requests.len() * RENEWAL_BYTES).map_err(to_status)?;

                service.api.renew(caller).map_err(to_status)?;
                let subject = CallSubject::new(caller, Subject::of(""));
                service.observed(Rpc::RenewLeases, subject, renew(service, caller, requests)).await
            };
            *ready = tokio::select! {
                biased;
                status = interruption => return Err(status),
                results = batch => results?,
            };
        }
        ready.pop_front().transpose()
    }
}

/// Renews the leases of `requests` with one command. Returns a result for each request, up to the
/// first that ends the stream.
async fn renew(
    service: &EtcdService,
    caller: &Caller,
    requests: Vec<Result<LeaseKeepAliveRequest, Status>>,
) -> Result<VecDeque<Result<LeaseKeepAliveResponse, Status>>, Status> {
    let router = service.authorize(caller, WRITER)?;
    let user = service.api.lease_writer(caller);
    let deadline = service.deadline();

    // The revision is read first, so that a renewed lease is known to be live at that revision.
    let ids = requests.iter().flatten().filter_map(|request| lease_id(request.id)).collect();
    let (revision, leases) = find(router, ids, deadline).await?;
    let leases: BTreeMap<_, _> = leases.into_iter().map(|lease| (lease.id, lease)).collect();

    let mut accepted = Vec::new();
    let mut failure = None;
    for request in requests {
        match request
            .map(|request| (request.id, lease_id(request.id).and_then(|id| leases.get(&id))))
        {
            Ok((_, Some(lease))) if !user.may_use(&lease.owner) => {
                failure = Some(to_status(EtcdError::LeaseNotOwned));
            }
            Ok(request) => accepted.push(request),
            Err(status) => failure = Some(status),
        }
        if failure.is_some() {
            break;
        }
    }

    let live: Vec<_> =
        accepted.iter().filter_map(|(_, lease)| lease.map(|lease| lease.id)).collect();
    let ended = router.leases().renew_leases(&live, &user, deadline).await.map_err(to_status)?;

    let responses = accepted.into_iter().map(|(id, lease)| {
        let ttl = lease
            .filter(|lease| !ended.contains(&lease.id))
            .map_or(0, |lease| lease.ttl.get().into());
        Ok(LeaseKeepAliveResponse { header: service.header(revision), id, ttl })
    });
    Ok(responses.chain(failure.map(Err)).collect())
}

/// Reads the store's revision and the live leases among `ids`. The reads run concurrently, so that
/// they share a ReadIndex round.
async fn find(
    router: &Router,
    ids: Vec<LeaseId>,
    deadline: Instant,
) -> Result<(Revision, Vec<LiveLease>), Status> {
    let bounds = router.etcd().etcd_revisions(Freshness::Linearizable, deadline);
    let leases = router.etcd().etcd_find_leases(ids, deadline).err_into();
    let (bounds, leases) = Box::pin(try_join(bounds, leases)).await.map_err(to_status)?;
    Ok((bounds.current, leases))
}

/// Lists the caller's leases in etcd's order, in which the first to expire comes first.
async fn leases_by_deadline(
    router: &Router,
    call: &Call,
) -> Result<Vec<(Duration, LeaseId)>, Status> {
    let user = lease_user(&call.caller);
    let started = Instant::now();
    let mut leases = Vec::new();
    let mut next = Some(LeaseId::MIN);

    while let Some(from) = next {
        call.memory
            .reserve_response((leases.len() + LIST_PAGE) * ELEMENT_BYTES, call.deadline)
            .await
            .map_err(to_status)?;
        let page = router
            .leases()
            .list_leases(from, &user, LIST_PAGE + 1, call.deadline)
            .await
            .map_err(to_status)?;
        drop(call.memory.take_response());

        let elapsed = started.elapsed();
        next = page.get(LIST_PAGE).map(|lease| lease.id);
        leases.extend(page.iter().take(LIST_PAGE).map(|lease| (elapsed + lease.left, lease.id)));
    }

    leases.sort_unstable();
    Ok(leases)
}

fn attaches_key(txn: &EtcdTxn) -> bool {
    txn.operations().any(|operation| match operation {
        EtcdOperation::Put(put) => matches!(put.lease, PutLease::Attach(_)),
        EtcdOperation::Txn(nested) => attaches_key(nested),
        EtcdOperation::Range(_) | EtcdOperation::Delete { .. } => false,
    })
}

/// Returns a positive id that has 16 bits of the time, in steps of 4 s, before its 47 random bits.
///
/// The key of a lock ends with its lease id. As with etcd's increasing ids, the tombstones of past
/// holders then form one run that scans skip, instead of lying between the keys of the waiters.
fn generated_id(now_ms: u64, random: u64) -> LeaseId {
    new_lease_id((now_ms / 4_000) << 48, random)
}

/// Converts an id from a request, in which 0 means no lease.
pub(super) fn lease_id(id: i64) -> Option<LeaseId> {
    LeaseId::new(id.cast_unsigned())
}

/// Returns the whole seconds until the lease may expire. The deadline includes 0.1 % of the TTL for
/// clock error, on which the client must not count.
fn seconds_left(lease: &LiveLease) -> i64 {
    let ttl = u64::from(lease.ttl.get());
    let left = lease.left.saturating_sub(Duration::from_millis(ttl + 1));
    left.as_secs().min(ttl - 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_ids_are_positive_and_ordered_by_time() {
        let now_ms = 1_800_000_000_000;
        assert!(generated_id(now_ms, u64::MAX) < generated_id(now_ms + 4_000, 0));
        assert_eq!(generated_id(65_535 * 4_000, u64::MAX).get().cast_signed(), i64::MAX);
    }
}
