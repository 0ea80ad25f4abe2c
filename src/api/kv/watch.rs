//! The `Watch` and `Poll` operations: authorizes the watched keys, and converts a watcher's
//! messages into responses.
//!
//! A watch has no deadline unless the client sets one, and ends with a final token when the node
//! stops. Permissions are rechecked before each message, and periodically while the watch is idle.
//!
//! Tokens do not depend on `filter` and `fields`, because every change of a watched key produces an
//! event whatever they are.

mod cache;
mod events;
mod queue;

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};
use futures::{Stream, StreamExt as _, stream};
use kvstore_core::access::{Caller, Grant, Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_core::telemetry::OpenResourceGuard;
use kvstore_db::budget::{Charge, ClientId, Share};
use kvstore_db::router::{ChangeBatch, Filter, Start, WatchMessage, WatchUpdate, Watcher};
use kvstore_net::proto::v1::{PollRequest, PollResponse, WatchRequest, WatchResponse};
use kvstore_storage::engine::KeyRange;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::cache::WatchCache;
use self::events::EventFormat;
pub(crate) use self::queue::WatchQueues;
use self::queue::{QueuePosition, keep_latest};
use crate::call::Call;
use crate::grpc::encoded::append_message;
use crate::kv::{RunningCall, selection, validate};
use crate::memory::{CallMemory, ELEMENT_BYTES};
use crate::subject::CallSubject;
use crate::{Api, CertificateExpiry};

/// Bytes of keys and values after which a response is split.
const MESSAGE_BYTES: usize = 1 << 20;

/// Timeout for determining a watcher's start position. It is long enough for a new cluster to
/// enable its change log.
const BEGIN_WITHIN: Duration = Duration::from_secs(5);

/// How long Poll waits by default.
const POLL_WAIT: Duration = Duration::from_secs(30);

/// Idle time after which a heartbeat is sent. The clients reconnect after 10 seconds of silence.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);

/// Maximum number of reads with which a queued watch looks for the latest change of a busy key.
const CATCH_UP_READS_MAX: usize = 4;

/// Interval between permission checks of an idle watcher.
pub(crate) const PERMISSION_RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Memory that a watcher uses for each key or prefix, in addition to three copies of its text.
const RANGE_BYTES: usize = 3 * ELEMENT_BYTES;

/// The key selection that Watch and Poll requests share.
struct WatchedKeys {
    keys: Vec<String>,
    prefixes: Vec<String>,
    start_key: String,
    end_key: String,
}

/// The form in which a transport takes the responses of a watch.
pub(crate) trait WatchOutput: Sized + Send + 'static {
    fn from_response(response: WatchResponse) -> Self;

    /// Returns the response for `batch`, if watchers can share responses in this form.
    fn shared(_cache: &WatchCache, _batch: &ChangeBatch, _keys_only: bool) -> Option<Self> {
        None
    }
}

impl WatchOutput for WatchResponse {
    fn from_response(response: WatchResponse) -> Self {
        response
    }
}

/// Encoded gRPC messages.
impl WatchOutput for Bytes {
    fn from_response(response: WatchResponse) -> Self {
        let mut bytes = Vec::new();
        append_message(&mut bytes, &response);
        bytes.into()
    }

    fn shared(cache: &WatchCache, batch: &ChangeBatch, keys_only: bool) -> Option<Self> {
        // A batch that may need several responses is not shared, so that its memory is released
        // gradually as the client reads.
        (batch.events == 1 || batch.bytes <= MESSAGE_BYTES).then(|| cache.encode(batch, keys_only))
    }
}

/// The watcher of a Watch or Poll call. The futures that interrupt its waits last for the whole
/// call, because registering them for each event would cost more than reading the event.
struct Subscription {
    watcher: Watcher,
    caller: Caller,
    filter: Arc<Filter>,
    /// Cancelled when the node stops or becomes degraded.
    ending: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Fires when the next permission check is due. Without authentication there is no timer,
    /// because no permission can be revoked.
    recheck: Option<Pin<Box<Sleep>>>,
    expiry: Option<Arc<CertificateExpiry>>,
    /// Cancels `ending` when the client certificate is about to expire.
    _expiry_task: Option<AbortOnDropHandle<()>>,
    _permit: WatchPermit,
}

struct State {
    api: Api,
    subscription: Subscription,
    format: EventFormat,
    until: Option<Instant>,
    ready: VecDeque<WatchResponse>,
    /// Counts the responses in `ready` against the client's memory budget.
    queued: Option<Charge>,
    /// True if the stream ends after the responses in `ready`.
    is_ending: bool,
    /// Present if the watch is queued.
    position: Option<QueuePosition>,
    /// True if the last response had a token, so that the next events are changes instead of state.
    is_at_token: bool,
}

/// Counts one Watch or Poll call against the limit on concurrent watchers, and its key filter
/// against the memory budget.
pub(crate) struct WatchPermit {
    _slot: Charge,
    _filter: Option<Charge>,
    _counted: OpenResourceGuard,
}

impl Api {
    /// Starts a watch. An invalid request fails before the first message.
    pub async fn watch(
        &self,
        request: WatchRequest,
        call: Call,
    ) -> Result<impl Stream<Item = Result<WatchResponse>> + Send + use<>> {
        self.watch_as::<WatchResponse>(request, call).await
    }

    /// Like [`Self::watch`], but returns the responses as `T`.
    pub(crate) async fn watch_as<T: WatchOutput>(
        &self,
        request: WatchRequest,
        call: Call,
    ) -> Result<impl Stream<Item = Result<T>> + Send + use<T>> {
        let subject = subject_of(&call, &request.keys, &request.prefixes, &request.start_key);
        let started = RunningCall::now(Rpc::Watch, subject);
        let heartbeats = request.heartbeats;
        let state = self.begin_watch(request, call).await;
        self.record(&started, None, state.as_ref().err());
        let messages = stream::unfold(Some(Box::new(state?)), |state| async {
            let mut state = state?;
            match state.next::<T>().await {
                Ok(message) => Some((Ok(message), Some(state))),
                Err(error) => Some((Err(error), None)),
            }
        });
        Ok(if heartbeats { with_heartbeats(messages).boxed() } else { messages.boxed() })
    }

    async fn begin_watch(&self, request: WatchRequest, call: Call) -> Result<State> {
        self.check_serving()?;
        let WatchRequest {
            keys,
            prefixes,
            start_key,
            end_key,
            token,
            state,
            keys_only,
            filter,
            fields,
            queued,
            heartbeats: _,
        } = request;

        let has_range = !(prefixes.is_empty() && start_key.is_empty() && end_key.is_empty());
        let queued_key = match &keys[..] {
            _ if !queued => None,
            [key] if !has_range => Some(key.clone()),
            _ => {
                let message = "a queued watch needs exactly one key, which is the lock, and no prefix or range";
                return Err(Error::new(Reason::InvalidRequest, message));
            }
        };

        let start = match (token.as_str(), state) {
            ("", false) => Start::Now,
            ("", true) => Start::State,
            (token, false) => Start::Token(token),
            (_, true) => {
                let message = "the watch fields state and token are mutually exclusive: set state to start with the current values, or token to resume a watch";
                return Err(Error::new(Reason::InvalidRequest, message));
            }
        };
        let selection = selection::parse(filter, &fields, keys_only)?;
        let selection = self.selection_for(selection, KeyRange::ALL, &call.caller)?;
        let format = EventFormat { keys_only, selection };
        let filter = self.filter(WatchedKeys { keys, prefixes, start_key, end_key })?;

        let subscription = self.subscribe(filter, &format, start, &call).await?;
        Ok(State {
            api: self.clone(),
            until: call.has_client_deadline.then_some(call.deadline),
            subscription,
            format,
            ready: VecDeque::new(),
            queued: call.memory.account().map(|account| account.force(0)),
            is_ending: false,
            position: queued_key.map(|key| self.0.watch_queues.join(&key)),
            is_at_token: false,
        })
    }

    /// Waits for the next changes.
    pub async fn poll(&self, request: PollRequest, call: Call) -> Result<PollResponse> {
        let subject = subject_of(&call, &request.keys, &request.prefixes, &request.start_key);
        self.observed(Rpc::Poll, subject, async {
            let PollRequest { keys, prefixes, start_key, end_key, token, keys_only, wait, filter, fields } =
                request;
            let wait = wait.map_or(POLL_WAIT, |seconds| Duration::from_secs(seconds.into()));
            let until = Instant::now() + wait.min(self.0.limits.deadline_max);
            let until = if call.has_client_deadline { until.min(call.deadline) } else { until };
            let start = if token.is_empty() { Start::Now } else { Start::Token(&token) };
            let selection = selection::parse(filter, &fields, keys_only)?;
            let selection = self.selection_for(selection, KeyRange::ALL, &call.caller)?;
            let format = EventFormat { keys_only, selection };
            let filter = self.filter(WatchedKeys { keys, prefixes, start_key, end_key })?;
            let mut subscription =
                self.subscribe(filter, &format, start, &call).await?;
            loop {
                let update = subscription.next(self, Some(until)).await?;
                let mut parts = format.render(update, call.memory.account()).await?;
                if parts.iter().any(|part| part.reset) {
                    let message = "the changes after the token are no longer retained, or the data was restored; get a new token, then read the keys again";
                    return Err(Error::new(Reason::TokenExpired, message));
                }
                // The watcher also returns periodic tokens, which must not end the wait.
                let is_done = start == Start::Now
                    || parts.iter().any(|part| !part.events.is_empty())
                    || Instant::now() >= until
                    || subscription.ending.is_cancelled();
                let token = parts.back_mut().map(|last| std::mem::take(&mut last.token));
                if let Some(token) = token.filter(|token| is_done && !token.is_empty()) {
                    let events = parts.into_iter().flat_map(|part| part.events);
                    return Ok(call.memory.hold(PollResponse { events: events.collect(), token }));
                }
            }
        })
        .await
    }

    fn filter(&self, wanted: WatchedKeys) -> Result<Arc<Filter>> {
        let limits = &self.0.limits;
        let WatchedKeys { keys, prefixes, start_key, end_key } = wanted;
        validate::batch_entries(keys.len() + prefixes.len(), limits.batch_entries)?;
        for prefix in &prefixes {
            validate::bound(prefix, "prefixes", limits)?;
        }
        for (text, name) in [(&start_key, "start_key"), (&end_key, "end_key")] {
            validate::bound(text, name, limits)?;
        }
        let keys = keys.into_iter().map(|key| validate::key(key, limits)).collect::<Result<_>>()?;
        Ok(self.0.watch_cache.intern(Filter::new(keys, &prefixes, &start_key, &end_key)?))
    }

    /// Admits one more watcher, which uses `bytes` of memory.
    pub(crate) fn watch_permit(&self, memory: &CallMemory, bytes: usize) -> Result<WatchPermit> {
        let client = memory.account().map_or(&ClientId::IN_PROCESS, |account| account.client());
        Ok(WatchPermit {
            _slot: self.0.watchers.account(client).charge(1, Share::SevenEighths)?,
            _filter: memory.charge_stream(bytes)?,
            _counted: self.0.metrics.held.watcher(),
        })
    }

    /// Acquires a permit and creates a watcher at its start position.
    async fn subscribe(
        &self,
        filter: Arc<Filter>,
        format: &EventFormat,
        start: Start<'_>,
        call: &Call,
    ) -> Result<Subscription> {
        let Call { caller, memory, expiry, .. } = call;
        let router = self.router(allowed(caller, &filter)?);
        let ending = self.0.traffic.next_closing();
        if ending.is_cancelled() || self.0.traffic.is_closed() {
            return Err(ended(self, None));
        }
        // A new cluster starts its change logs once it has decided its version.
        self.0.cluster.version()?;

        let ranges = filter.ranges().map(|range| 3 * range.start.len() + RANGE_BYTES);
        let terms = format.selection.as_deref().map(selection::memory_bytes);
        let bytes = ranges.chain(terms).sum();
        // The request has been consumed, so release its memory before accounting for the filter.
        memory.release_request();
        let permit = self.watch_permit(memory, bytes)?;

        let (router, deadline) = (router.charging(memory.account()), Instant::now() + BEGIN_WITHIN);
        let watcher =
            router.watches().watch(Arc::clone(&filter), format.keys_only, start, deadline).await?;
        Ok(Subscription {
            watcher: watcher.selecting(format.selection.clone()),
            stopped: Box::pin(ending.clone().cancelled_owned()),
            _expiry_task: expiry.as_ref().map(|expiry| expiry.forward_to(ending.clone())),
            expiry: expiry.clone(),
            ending,
            recheck: caller.name().map(|_| Box::pin(sleep(PERMISSION_RECHECK_INTERVAL))),
            caller: caller.clone(),
            filter,
            _permit: permit,
        })
    }
}

impl Subscription {
    /// Waits for the next update. Fails if the caller loses its permission in the meantime.
    /// If the watch is ending, returns the current token, because the change log may no longer
    /// reach back to the previous token of a quiet watch.
    async fn next(&mut self, api: &Api, until: Option<Instant>) -> Result<WatchUpdate> {
        let Self { watcher, caller, filter, ending, stopped, recheck, expiry, .. } = self;
        let router = api.router(allowed(caller, filter)?);
        let mut reauthorize = || -> Result<()> {
            api.renew(caller)?;
            allowed(caller, filter).map(drop)
        };

        let received = if ending.is_cancelled() {
            None
        } else {
            let update = pin!(watcher.next_update(router, until));
            let mut next = select(update, stopped.as_mut());
            let first = loop {
                let Some(timer) = recheck.as_mut() else { break next.await };
                if let Either::Left((first, _)) = select(&mut next, timer.as_mut()).await {
                    break first;
                }
                reauthorize()?;
                timer.as_mut().reset(Instant::now() + PERMISSION_RECHECK_INTERVAL);
            };
            match first {
                Either::Left((update, _)) => Some(update),
                Either::Right(_) => None,
            }
        };

        if recheck.is_some() {
            reauthorize()?;
        }
        let Some(update) = received.transpose()? else {
            let token =
                watcher.current_token(router).ok_or_else(|| ended(api, expiry.as_deref()))?;
            return Ok(WatchUpdate::Message(WatchMessage {
                token: Some(token),
                ..WatchMessage::default()
            }));
        };

        let held = &api.0.metrics.held;
        match &update {
            WatchUpdate::Changes(batch) => held.watch_events.inc_by(batch.events as u64),
            WatchUpdate::Message(message) => held.watch_resets.inc_by(message.reset.into()),
        }
        Ok(update)
    }
}

impl State {
    async fn next<T: WatchOutput>(&mut self) -> Result<T> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                // Stop counting this response's memory here, because the transport counts it from
                // now on.
                if let Some(queued) = &mut self.queued {
                    queued.set(self.ready.iter().map(prost::Message::encoded_len).sum());
                }
                return Ok(T::from_response(response));
            }

            if self.is_ending {
                return Err(ended(&self.api, self.subscription.expiry.as_deref()));
            }
            if self.until.is_some_and(|until| Instant::now() >= until) {
                let message = "the deadline of the watch has passed; resume from the last token";
                return Err(Error::new(Reason::DeadlineExceeded, message));
            }

            let update = self.subscription.next(&self.api, self.until).await?;
            self.is_ending = self.subscription.ending.is_cancelled();

            // Shared responses have complete, unfiltered values.
            if let WatchUpdate::Changes(batch) = &update
                && self.format.selection.is_none()
                && self.position.is_none()
                && let Some(shared) =
                    T::shared(&self.api.0.watch_cache, batch, self.format.keys_only)
            {
                return Ok(shared);
            }

            let account = self.queued.as_ref().map(Charge::account);
            self.ready = self.format.render(update, account).await?;
            if self.position.is_some() {
                Box::pin(self.wait_in_queue()).await?;
            }
        }
    }

    /// Holds back the changes in `ready` until it is this watch's turn, and replaces them with the
    /// key's latest change.
    async fn wait_in_queue(&mut self) -> Result<()> {
        let Some(position) = &mut self.position else { return Ok(()) };
        if self.ready.is_empty() {
            return Ok(());
        }

        let mut latest = WatchResponse::default();
        let has_changed = keep_latest(&mut latest, std::mem::take(&mut self.ready));

        if has_changed && self.is_at_token && !latest.reset && !self.is_ending {
            if let Some(queued) = &mut self.queued {
                queued.set(prost::Message::encoded_len(&latest));
            }
            self.subscription.ending.run_until_cancelled(position.wait_for_turn()).await;

            for _ in 0..CATCH_UP_READS_MAX {
                let update = self.subscription.next(&self.api, Some(Instant::now())).await?;
                self.is_ending = self.subscription.ending.is_cancelled();

                let account = self.queued.as_ref().map(Charge::account);
                let responses = self.format.render(update, account).await?;
                if !keep_latest(&mut latest, responses) || self.is_ending {
                    break;
                }
            }
            position.overtake_if_free(&latest);
        }

        self.is_at_token = !latest.token.is_empty();
        self.ready.push_back(latest);
        Ok(())
    }
}

/// Attributes a Watch or Poll call to its first key or prefix, or else to its start key.
fn subject_of(call: &Call, keys: &[String], prefixes: &[String], start_key: &str) -> CallSubject {
    let first = keys.first().or_else(|| prefixes.first()).map_or(start_key, String::as_str);
    call.subject_of_many(Some(first), keys.len() + prefixes.len())
}

/// Inserts an empty response at the start of `messages`, and whenever the stream is idle.
fn with_heartbeats<T: WatchOutput>(
    messages: impl Stream<Item = Result<T>> + Send + 'static,
) -> impl Stream<Item = Result<T>> + Send {
    let heartbeat = || Ok(T::from_response(WatchResponse::default()));
    let (mut messages, mut timer) = (Box::pin(messages), Box::pin(sleep(HEARTBEAT_INTERVAL)));
    let rest = stream::poll_fn(move |context| {
        let mut next = messages.poll_next_unpin(context);
        if next.is_pending() {
            ready!(timer.as_mut().poll(context));
            next = Poll::Ready(Some(heartbeat()));
        }
        timer.as_mut().reset(Instant::now() + HEARTBEAT_INTERVAL);
        next
    });
    stream::iter([heartbeat()]).chain(rest)
}

/// Checks that the caller may read every range in the filter.
fn allowed(caller: &Caller, filter: &Filter) -> Result<Grant> {
    for range in filter.ranges() {
        allow(caller, Permission::ReadRange(range)).map(drop)?;
    }
    allow(caller, Permission::Known)
}

fn ended(api: &Api, expiry: Option<&CertificateExpiry>) -> Error {
    let expired = expiry.and_then(CertificateExpiry::interruption);
    expired.unwrap_or_else(|| api.0.traffic.rejection("resume from the last token at another node"))
}
