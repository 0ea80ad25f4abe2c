//! etcd's Watch service: handles a stream's requests, authorizes its watches, and converts the
//! updates of its [`WatchSet`] into responses.
//!
//! A stream runs until the client cancels it, even after its last request. It has no task of its
//! own: the transport polls it whenever it can send, so a slow client delays only itself.

mod handover;
mod responses;
mod single;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Fuse, ReadyChunks};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use kvstore_config::EtcdSettings;
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::command::etcd::{KeySpan, Revision};
use kvstore_core::error::Error;
use kvstore_core::operations::Rpc;
use kvstore_db::router::{RevisionBounds, Router, WatchId, WatchOptions, WatchSet, WatchSetUpdate};
use kvstore_net::proto::etcd::etcdserverpb::watch_create_request::FilterType;
use kvstore_net::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kvstore_net::proto::etcd::etcdserverpb::watch_server::Watch;
use kvstore_net::proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::{Code, Request, Status, Streaming};

pub(super) use self::single::RangeObserver;
use super::convert::readable;
use super::errors::{etcd_status, is_no_leader, to_status};
use super::{EtcdService, Reply, etcd_methods};
use crate::call::Call;
use crate::etcd::paths::KEPT_BUFFER_BYTES;
use crate::grpc::buffers::{ResponseStream, streaming};
use crate::kv::watch::{PERMISSION_RECHECK_INTERVAL, WatchPermit};
use crate::memory::CallMemory;
use crate::middleware::audit::AuditedCall;
use crate::subject::CallSubject;

/// The id in a response that concerns no single watch.
const NO_WATCH: WatchId = -1;

/// Maximum number of pipelined requests that share one read of the store's revision.
const REQUESTS_MAX: usize = 128;

/// The number of responses for which an idle stream keeps space.
const READY_KEPT: usize = 4;

/// A busy stream checks for requests, timers and interruptions after this many updates.
const UPDATES_PER_TURN: usize = 16;

/// Memory that a watch uses in addition to the copies of its bounds.
const WATCH_BYTES: usize = 768;

/// Memory that a request and its response use in addition to the encoded request.
const REQUEST_BYTES: usize = 384;

/// The requests that have arrived together, with the revisions that were read for them.
type RequestBatch = (Vec<RequestUnion>, RevisionBounds);

struct WatchStream {
    service: EtcdService,
    call: Call,
    origin: AuditedCall,
    router: Router,
    requests: Fuse<ReadyChunks<BoxStream<'static, Result<WatchRequest, Status>>>>,
    /// Requests that wait for the store's revision. Events are delivered in the meantime.
    waiting: Option<BoxFuture<'static, Result<RequestBatch, Status>>>,
    /// Charged for the current batch of requests.
    batch_memory: CallMemory,
    interruption: BoxFuture<'static, Status>,
    /// The status with which the stream ends once `ready` is empty.
    end: Option<Box<Status>>,
    requires_leader: bool,
    /// Created with the first watch.
    set: Option<WatchSet>,
    /// As in etcd, a compacted watch keeps its id until the client cancels it.
    watches: BTreeMap<WatchId, OpenWatch>,
    next_id: WatchId,
    /// The fragments of one response, or the responses to one batch of requests.
    ready: VecDeque<WatchResponse>,
    updates_in_turn: usize,
    /// Absent without authentication, because no permission can be revoked then.
    recheck: Option<Interval>,
    /// Created with the first watch that requests progress notifications.
    progress: Option<Interval>,
}

struct OpenWatch {
    span: KeySpan,
    /// With `prev_kv`, the revision after which events include the previous value. As in etcd, an
    /// event at the compacted revision has none, and Kubernetes' tests expect that.
    previous_after: Option<Revision>,
    may_fragment: bool,
    /// The revision at which the client would resume the watch. `None` once it is compacted.
    resumes_at: Option<Revision>,
    _permit: WatchPermit,
}

/// Something that a stream must react to.
enum Input {
    Update(WatchSetUpdate),
    Requests(RequestBatch),
    Recheck,
}

impl Watch for EtcdService {
    type WatchStream = ResponseStream<WatchResponse>;

    etcd_methods! {
        watch(Streaming<WatchRequest>) -> ResponseStream<WatchResponse> = serve_watch;
    }
}

impl EtcdService {
    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    async fn serve_watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Reply<ResponseStream<WatchResponse>> {
        let interruption = self.interruption(&request).boxed();
        let origin = self.origin(&request, "/etcdserverpb.Watch/Watch");
        let requires_leader = super::requires_leader(&request);
        let (requests, call) = self.stream_call(request)?;
        let router =
            self.authorize(&call.caller, Permission::Known)?.charging(call.memory.account());

        let state = Box::new(WatchStream {
            service: self.clone(),
            recheck: call.caller.name().map(|_| ticker(PERMISSION_RECHECK_INTERVAL)),
            batch_memory: call.memory.sibling(0).map_err(to_status)?,
            call,
            origin,
            router,
            requests: requests.ready_chunks(REQUESTS_MAX).fuse(),
            waiting: None,
            interruption,
            end: None,
            requires_leader,
            set: None,
            watches: BTreeMap::new(),
            next_id: 0,
            ready: VecDeque::new(),
            updates_in_turn: 0,
            progress: None,
        });
        let responses = stream::try_unfold(state, |mut state| async {
            match state.next().await {
                Ok(response) => Ok(Some((response, state))),
                Err(status) => Err(resumable(status, state.requires_leader)),
            }
        });
        Ok(streaming(self.api.counted("grpc", responses), KEPT_BUFFER_BYTES))
    }
}

impl WatchStream {
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            self.ready.shrink_to(READY_KEPT);
            if let Some(status) = self.end.take() {
                return Err(*status);
            }

            let input = match poll_fn(|context| self.poll_input(context)).await {
                Err(status)
                    if self.call.expiry.as_ref().is_some_and(|it| it.imminent.is_cancelled()) =>
                {
                    self.end = Some(Box::new(status));
                    Box::pin(self.hand_over()).await;
                    continue;
                }
                input => input?,
            };
            self.reauthorize()?;
            match input {
                Input::Update(update) => self.respond_to_update(update),
                Input::Requests((requests, bounds)) => {
                    for request in requests {
                        self.handle(request, bounds);
                    }
                }
                Input::Recheck => {}
            }
        }
    }

    /// Updates come first, because polling the other inputs for each would cost more than the update.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<Result<Input, Status>> {
        loop {
            let is_turn_over = self.updates_in_turn == UPDATES_PER_TURN;
            if let Some(set) = self.set.as_mut().filter(|_| !is_turn_over)
                && let Poll::Ready(update) = set.poll_next(context)
            {
                self.updates_in_turn += 1;
                return Poll::Ready(update.map(Input::Update).map_err(to_status));
            }
            self.updates_in_turn = 0;

            if let Poll::Ready(status) = self.interruption.poll_unpin(context) {
                return Poll::Ready(Err(status));
            }
            // On a node without a replica, only the feed notices that the quorum is lost.
            if let Some(set) = self.set.as_ref().filter(|_| self.requires_leader) {
                set.check_quorum().map_err(to_status)?;
            }

            if has_ticked(self.recheck.as_mut(), context) {
                return Poll::Ready(Ok(Input::Recheck));
            }
            if has_ticked(self.progress.as_mut(), context) {
                self.set.iter_mut().for_each(WatchSet::report_quiet_watches);
                continue;
            }
            if let Poll::Ready(requests) = self.poll_requests(context) {
                return Poll::Ready(requests.map(Input::Requests));
            }
            if !is_turn_over {
                return Poll::Pending;
            }
        }
    }

    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<Result<RequestBatch, Status>> {
        let waiting = match &mut self.waiting {
            Some(waiting) => waiting,
            none => {
                self.batch_memory.release_request();
                let Some(received) = ready!(self.requests.poll_next_unpin(context)) else {
                    return Poll::Pending;
                };
                // Like etcd, ignore kinds of requests that later versions may add.
                let known =
                    received.into_iter().filter_map(|it| it.map(|it| it.request_union).transpose());
                let mut requests = known.collect::<Result<Vec<_>, _>>()?;
                requests.shrink_to_fit();

                let bytes = requests.iter().map(|it| REQUEST_BYTES + it.encoded_len()).sum();
                self.batch_memory.charge_batch(bytes).map_err(to_status)?;

                let subject = first_watched_key(&requests).map(|key| self.call.etcd_subject(key));
                let read =
                    with_bounds(self.service.clone(), self.router.clone(), subject, requests);
                none.insert(read.boxed())
            }
        };

        let batch = ready!(waiting.poll_unpin(context));
        self.waiting = None;
        Poll::Ready(batch)
    }

    fn handle(&mut self, request: RequestUnion, bounds: RevisionBounds) {
        let response = WatchResponse {
            header: self.service.header(bounds.current),
            ..WatchResponse::default()
        };

        match request {
            RequestUnion::CreateRequest(request) => {
                let response = WatchResponse { created: true, ..response };
                let response = match self.create(&request, bounds) {
                    Ok(watch_id) => WatchResponse { watch_id, ..response },
                    Err(cancel_reason) => WatchResponse {
                        watch_id: NO_WATCH,
                        canceled: true,
                        cancel_reason,
                        ..response
                    },
                };
                self.ready.push_back(response);
            }
            RequestUnion::CancelRequest(request) => {
                if self.remove(request.watch_id) {
                    self.ready.push_back(WatchResponse {
                        watch_id: request.watch_id,
                        canceled: true,
                        ..response
                    });
                }
            }
            RequestUnion::ProgressRequest(_) => {
                if let Some(set) = &mut self.set {
                    set.request_progress(bounds.current);
                }
            }
        }
    }

    /// Returns the new watch's id, or etcd's reason for rejecting the request.
    fn create(
        &mut self,
        request: &WatchCreateRequest,
        bounds: RevisionBounds,
    ) -> Result<WatchId, String> {
        let key: &[u8] = if request.key.is_empty() { &[0] } else { &request.key };
        let end = &request.range_end[..];
        let span = KeySpan::from_etcd(key, end);
        let start = Revision::try_from(request.start_revision)
            .map_err(|_| "etcdserver: mvcc: required revision has been compacted")?;

        self.authorize(&span)?;
        if !matches!(end, [] | [0]) && key >= end {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let permit = self
            .service
            .api
            .watch_permit(&self.call.memory, watch_bytes(&span))
            .map_err(cancel_reason)?;

        let id = if request.watch_id == 0 { self.unused_id() } else { request.watch_id };
        let options = WatchOptions {
            span: span.clone(),
            start: Some(start).filter(|start| *start > 0),
            has_puts: !request.filters.contains(&FilterType::Noput.into()),
            has_deletes: !request.filters.contains(&FilterType::Nodelete.into()),
            has_previous: request.prev_kv,
            reports_progress: request.progress_notify,
        };
        self.set
            .get_or_insert_with(|| WatchSet::new(&self.router, bounds.current))
            .add(id, options, bounds);
        self.watches.insert(
            id,
            OpenWatch {
                span,
                previous_after: request.prev_kv.then(|| bounds.compacted.unwrap_or(0)),
                may_fragment: request.fragment,
                resumes_at: Some(if start > 0 { start } else { bounds.current }),
                _permit: permit,
            },
        );

        if request.progress_notify && self.progress.is_none() {
            let settings =
                self.service.api.etcd_settings().cloned().unwrap_or_else(EtcdSettings::default);
            self.progress = Some(ticker(settings.progress_notify_interval));
        }
        Ok(id)
    }

    fn unused_id(&mut self) -> WatchId {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Returns true if the watch existed.
    fn remove(&mut self, id: WatchId) -> bool {
        if let Some(set) = &mut self.set {
            set.remove(id);
        }
        self.watches.remove(&id).is_some()
    }

    fn respond_to_update(&mut self, update: WatchSetUpdate) {
        self.track_position(&update);
        let response = |watch_id, revision| WatchResponse {
            header: self.service.header(revision),
            watch_id,
            ..WatchResponse::default()
        };

        match update {
            WatchSetUpdate::Events { id, revision, events } => {
                // The watch is missing if its permission has just been revoked.
                let Some(watch) = self.watches.get(&id) else { return };
                let events = events.iter().map(|(revision, event)| {
                    let has_previous = watch.previous_after.is_some_and(|after| revision > after);
                    responses::event(revision, event, has_previous)
                });
                let response = WatchResponse { events: events.collect(), ..response(id, revision) };

                self.service.api.0.metrics.held.watch_events.inc_by(response.events.len() as u64);
                if watch.may_fragment {
                    self.ready.extend(responses::fragments(response));
                } else {
                    self.ready.push_back(response);
                }
            }
            WatchSetUpdate::Progress { id, revision } => {
                if id.is_none_or(|id| self.watches.contains_key(&id)) {
                    self.ready.push_back(response(id.unwrap_or(NO_WATCH), revision));
                }
            }
            // The header has no revision, so that no client takes the response for progress.
            WatchSetUpdate::Compacted { id, oldest } => {
                if self.watches.contains_key(&id) {
                    self.service.api.0.metrics.held.watch_resets.inc();
                    self.ready.push_back(WatchResponse {
                        canceled: true,
                        compact_revision: oldest.cast_signed(),
                        ..response(id, 0)
                    });
                }
            }
        }
    }

    /// Fails if the caller's credential is no longer valid. If its rights have changed, cancels the
    /// watches that they no longer cover.
    fn reauthorize(&mut self) -> Result<(), Status> {
        if self.recheck.is_none() {
            return Ok(());
        }

        let before = self.call.caller.clone();
        self.service.api.renew(&mut self.call.caller).map_err(to_status)?;
        if has_same_rights(&before, &self.call.caller) {
            return Ok(());
        }

        let denied =
            |(id, watch): (&WatchId, &OpenWatch)| Some((*id, self.authorize(&watch.span).err()?));
        let denied: Vec<_> = self.watches.iter().filter_map(denied).collect();
        for (watch_id, cancel_reason) in denied {
            self.remove(watch_id);
            let header = self.service.header(0);
            self.ready.push_back(WatchResponse {
                header,
                watch_id,
                canceled: true,
                cancel_reason,
                ..WatchResponse::default()
            });
        }
        Ok(())
    }

    /// Checks that the caller may watch `span`, and otherwise returns the reason for the response.
    fn authorize(&self, span: &KeySpan) -> Result<(), String> {
        allow(&self.call.caller, readable(&self.call.caller, span)).map(drop).map_err(|error| {
            self.service.audit_denial(&self.call.caller, &self.origin, &error);
            cancel_reason(error)
        })
    }
}

/// Returns the key of the first request that creates a watch.
fn first_watched_key(requests: &[RequestUnion]) -> Option<&[u8]> {
    requests.iter().find_map(|request| match request {
        RequestUnion::CreateRequest(create) => Some(&create.key[..]),
        RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => None,
    })
}

/// Reads the store's revisions for `requests`. With a `subject`, the read counts as a Watch call.
async fn with_bounds(
    service: EtcdService,
    router: Router,
    subject: Option<CallSubject>,
    requests: Vec<RequestUnion>,
) -> Result<RequestBatch, Status> {
    let read = router.etcd_watch_bounds(service.deadline()).map_err(to_status);
    let bounds = match subject {
        Some(subject) => service.observed(Rpc::Watch, subject, read).await,
        None => read.await,
    };
    Ok((requests, bounds?))
}

/// Replaces the transient errors after which clientv3 would end its watches instead of resuming
/// them. Only a client that requires a leader wants to learn that there is none.
fn resumable(status: Status, requires_leader: bool) -> Status {
    let is_leaderless = !requires_leader && is_no_leader(&status);
    if is_leaderless || status.code() == Code::ResourceExhausted {
        return etcd_status(Code::Unavailable, "request timed out");
    }
    status
}

/// Formats an error as Go formats a gRPC status, because clientv3 compares the whole text.
fn cancel_reason(error: Error) -> String {
    let status = to_status(error);
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

/// Returns the memory that a watch of `span` uses. It keeps three copies of the bounds.
fn watch_bytes(span: &KeySpan) -> usize {
    let bounds = match span {
        KeySpan::One(key) => 2 * key.as_bytes().len(),
        KeySpan::Range { start, end } => start.len() + end.as_ref().map_or(0, Vec::len),
    };
    WATCH_BYTES + 3 * bounds
}

/// Compares addresses, because reauthentication replaces the rights whenever they may have changed.
fn has_same_rights(a: &Caller, b: &Caller) -> bool {
    a.rights().map(std::ptr::from_ref) == b.rights().map(std::ptr::from_ref)
}

fn ticker(period: Duration) -> Interval {
    let mut ticker = interval_at(Instant::now() + period, period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}

fn has_ticked(ticker: Option<&mut Interval>, context: &mut Context<'_>) -> bool {
    ticker.is_some_and(|ticker| ticker.poll_tick(context).is_ready())
}
