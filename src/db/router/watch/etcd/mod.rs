//! The watches of one etcd watch stream.
//!
//! A watch is either **idle** or **unread**. An idle watch costs nothing until the node's watcher
//! index reports a matching change. An unread watch may have events at or after its next revision.
//!
//! Events are delivered in **rounds**. A round reads one chunk of revisions, and yields the matching
//! events of each unread watch that is positioned within the chunk. Recent chunks come from the
//! node's feed. Older ones come from the change log, in the background, so that a watch that is
//! catching up does not delay the stream's other watches. Nothing is queued: the next round starts
//! only after the client has taken the updates of the previous one.

mod chunk;
mod previous;
mod progress;
pub(crate) mod reads;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use kvstore_core::command::etcd::{KeySpan, Revision};
use kvstore_core::error::{Error, Reason, Result};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::chunk::Chunk;
pub use self::chunk::EventBatch;
use self::previous::PreviousLoad;
use self::reads::OldChanges;
pub use self::reads::is_transient;
use super::feed::{ChangeList, Feed};
use super::index::Registration;
use super::{Filter, MEMORY_WITHIN, MESSAGE_BYTES, Position};
use crate::budget::Charge;
use crate::router::{RevisionBounds, Router};

/// The first revision that can have events. Revision 1 is the empty store.
const FIRST_CHANGE: Revision = 2;

/// After this many rounds without an update, other tasks get a turn.
const EMPTY_ROUNDS_MAX: usize = 4;

/// Identifies a watch within its stream.
pub type WatchId = i64;

/// What a watch delivers.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct WatchOptions {
    pub span: KeySpan,
    /// The first revision to deliver, or `None` to start after the current revision.
    pub start: Option<Revision>,
    pub has_puts: bool,
    pub has_deletes: bool,
    /// False if the previous records of events may lack their values.
    pub has_previous: bool,
    /// True if [`WatchSet::report_quiet_watches`] applies to the watch.
    pub reports_progress: bool,
}

/// The next message of a stream.
pub enum WatchSetUpdate {
    /// Events of one watch. `revision` is that of the last event, or the store's revision when the
    /// watch was added, whichever is later.
    Events { id: WatchId, revision: Revision, events: EventBatch },
    /// All events up to `revision`, and no later ones, were already returned for the watch `id`, or
    /// for all watches if `id` is `None`.
    Progress { id: Option<WatchId>, revision: Revision },
    /// The watch was removed, because it needs changes that are no longer retained. A new watch
    /// cannot start before `oldest`.
    Compacted { id: WatchId, oldest: Revision },
}

/// The watches of one stream.
pub struct WatchSet {
    router: Router,
    feed: Arc<Feed>,
    watches: BTreeMap<WatchId, Watch>,
    /// The unread watches that are not part of the current round, by their next revision.
    unread: BTreeSet<(Revision, WatchId)>,
    notified: Arc<NotifiedWatches>,
    round: Option<Round>,
    load: Option<PreviousLoad>,
    /// Counts the loaded values of the last update until the client is ready for the next update.
    loaded_charge: Option<Charge>,
    /// Updates without events, at most one per watch. They precede the next round.
    notices: VecDeque<WatchSetUpdate>,
    /// A read of the change log, with the revision at which it starts.
    catch_up: Option<(Revision, BoxFuture<'static, Result<OldChanges>>)>,
    /// Completes when the client has enough free memory for a round.
    memory: Option<AbortOnDropHandle<Result<()>>>,
    /// The revision that each unanswered progress request must reach.
    progress_requests: VecDeque<Revision>,
    /// Completes when the feed advances, while a progress request waits for that.
    feed_advanced: Option<BoxFuture<'static, ()>>,
    is_report_due: bool,
    /// The latest revision that the client may have seen. Progress is never reported for an earlier
    /// one, because clients resume after the last reported revision and would see events twice.
    latest: Revision,
}

struct Watch {
    options: WatchOptions,
    filter: Arc<Filter>,
    /// The store's revision when the watch was added.
    created: Revision,
    /// All matching events before this revision were returned.
    next: Revision,
    is_unread: bool,
    /// True if events were returned since the last periodic progress report.
    has_recent_events: bool,
    registration: Registration,
    waker: Waker,
}

/// A chunk, and the watches that have yet to search it.
struct Round {
    chunk: Arc<Chunk>,
    watches: BTreeSet<(Revision, WatchId)>,
    /// True if the chunk ended where the feed did, so that the index reports all later changes.
    is_last: bool,
    /// Counts the chunk against the client's memory budget, because a stalled client keeps it alive.
    charge: Option<Charge>,
}

/// The watches that have an uncollected notification in the watcher index.
#[derive(Default)]
struct NotifiedWatches {
    ids: Mutex<Vec<WatchId>>,
    stream: AtomicWaker,
}

struct WatchWaker {
    id: WatchId,
    notified: Arc<NotifiedWatches>,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        self.notified.ids.lock().push(self.id);
        self.notified.stream.wake();
    }
}

impl WatchOptions {
    /// Returns the options of a watch that delivers all events of `span`.
    pub const fn new(span: KeySpan, start: Option<Revision>) -> Self {
        Self {
            span,
            start,
            has_puts: true,
            has_deletes: true,
            has_previous: false,
            reports_progress: false,
        }
    }
}

impl WatchSet {
    /// Creates an empty set. `current` is a revision that was just read.
    pub fn new(router: &Router, current: Revision) -> Self {
        let end = Position { next: current + 1, checksum: None };
        Self {
            router: router.clone(),
            feed: router.watches().hub.feed(
                router,
                router.slices(),
                router.etcd().etcd_shard().id(),
                end,
            ),
            watches: BTreeMap::new(),
            unread: BTreeSet::new(),
            notified: Arc::default(),
            round: None,
            load: None,
            loaded_charge: None,
            notices: VecDeque::new(),
            catch_up: None,
            memory: None,
            progress_requests: VecDeque::new(),
            feed_advanced: None,
            is_report_due: false,
            latest: current,
        }
    }

    /// Adds a watch with an unused id. `bounds` must have been read after the client requested the
    /// watch. If its start is compacted, [`WatchSetUpdate::Compacted`] follows.
    pub fn add(&mut self, id: WatchId, options: WatchOptions, bounds: RevisionBounds) {
        debug_assert!(!self.watches.contains_key(&id), "watch ids are unique within a stream");
        self.latest = self.latest.max(bounds.current);

        // The feed keeps compacted changes, so a read would not detect this.
        let start = options.start.unwrap_or(bounds.current + 1);
        if let Some(oldest) = bounds.compacted.filter(|oldest| start < *oldest) {
            return self.notices.push_back(WatchSetUpdate::Compacted { id, oldest });
        }

        let filter = Arc::new(Filter::of_span(options.span.clone()));
        let waker = WatchWaker { id, notified: Arc::clone(&self.notified) };
        let mut watch = Watch {
            registration: Registration::new(self.router.watches().hub, &filter),
            options,
            filter,
            created: bounds.current,
            next: start.max(FIRST_CHANGE),
            is_unread: true,
            has_recent_events: false,
            waker: Arc::new(waker).into(),
        };
        watch.take_notification();
        self.unread.insert((watch.next, id));
        self.watches.insert(id, watch);
    }

    /// Removes a watch, if it exists. No further update refers to it.
    pub fn remove(&mut self, id: WatchId) {
        self.notices.retain(|notice| notice.id() != Some(id));
        if self.load.as_ref().is_some_and(|load| load.id == id) {
            self.end_load();
        }
        let Some(watch) = self.watches.remove(&id) else { return };

        self.unread.remove(&(watch.next, id));
        if let Some(round) = &mut self.round {
            round.watches.remove(&(watch.next, id));
        }
    }

    /// Fails while this node cannot reach a quorum. The task that polls the set is woken when that
    /// begins, provided that the set has a watch.
    pub fn check_quorum(&self) -> Result<()> {
        self.feed.check()
    }

    /// Waits for the next update. Cancelling the wait loses nothing.
    pub async fn next(&mut self) -> Result<WatchSetUpdate> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Returns the next update. An outage only delays it, so any error should end the stream.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchSetUpdate>> {
        self.loaded_charge = None;

        for _ in 0..EMPTY_ROUNDS_MAX {
            if let Some(update) = self.notices.pop_front() {
                return Poll::Ready(Ok(update));
            }
            if let Some(update) = ready!(self.poll_round(context))? {
                return Poll::Ready(Ok(update));
            }

            // The feed moves backward if it switches to a replica that lags.
            let notified_up_to = self.feed.notified_up_to();
            let complete = notified_up_to.min(self.feed.next()) - 1;
            self.collect_notifications(context);

            if std::mem::take(&mut self.is_report_due) {
                self.add_progress_reports(complete);
                continue;
            }
            if let Some(revision) = self.answer_progress_request(complete) {
                return Poll::Ready(Ok(WatchSetUpdate::Progress { id: None, revision }));
            }

            if self.poll_catch_up(context)?.is_pending() && self.poll_feed(context)?.is_pending() {
                ready!(self.poll_feed_advanced(context, notified_up_to));
            }
        }

        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns the events of the next watch in the round that has any.
    fn continue_round(&mut self) -> Option<WatchSetUpdate> {
        let round = self.round.as_mut()?;
        let mut update = None;

        while update.is_none()
            && let Some((start, id)) = round.watches.pop_first()
        {
            let watch = self.watches.get_mut(&id).expect("removed watches leave the round");
            let WatchOptions { has_puts, has_deletes, .. } = watch.options;
            let events = round.chunk.select(start, &watch.filter, |event| {
                if event.current.is_some() { has_puts } else { has_deletes }
            });

            watch.next = round.chunk.end();
            watch.is_unread = !round.is_last;
            if watch.is_unread {
                self.unread.insert((watch.next, id));
            }

            if let Some(events) = events {
                let last = events.iter().next_back().map_or(0, |(revision, _)| revision);
                watch.has_recent_events = true;
                self.latest = self.latest.max(last);
                update =
                    Some(WatchSetUpdate::Events { id, revision: last.max(watch.created), events });
            }
        }

        if round.watches.is_empty() {
            self.round = None;
        }
        update
    }

    /// Marks the notified watches as unread.
    fn collect_notifications(&mut self, context: &Context<'_>) {
        debug_assert!(self.round.is_none(), "a round would mark notified watches as idle");
        self.notified.stream.register(context.waker());

        let ids = std::mem::take(&mut *self.notified.ids.lock());
        for id in ids {
            if let Some(watch) = self.watches.get_mut(&id)
                && let Some(from) = watch.take_notification()
                && !watch.is_unread
            {
                watch.next = watch.next.max(from);
                watch.is_unread = true;
                self.unread.insert((watch.next, id));
            }
        }
    }

    /// Starts a round from the feed, for the oldest unread watches that the feed can serve. Ready if
    /// anything has changed.
    fn poll_feed(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let first = self.feed.first();
        let Some(&(from, _)) = self.unread.range((first, WatchId::MIN)..).next() else {
            self.memory = None;
            // The feed may have evicted changes since the check for old watches.
            let needs_catch_up = self.catch_up.is_none() && !self.unread.is_empty();
            return if needs_catch_up { Poll::Ready(Ok(())) } else { Poll::Pending };
        };
        ready!(self.poll_memory(context))?;

        match self.feed.read(from, MESSAGE_BYTES) {
            Some(changes) if changes.is_empty() => {
                // These watches wait for revisions that the feed has yet to receive and report.
                for (_, id) in self.unread.split_off(&(from, WatchId::MIN)) {
                    self.watches.entry(id).and_modify(|watch| watch.is_unread = false);
                }
            }
            Some(changes) => self.start_round(from, changes),
            None => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Reads the change log for the oldest unread watch, if the feed cannot serve it. Watches at
    /// later revisions join it on the way. Ready if a read has completed.
    fn poll_catch_up(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        if self.catch_up.is_none()
            && let Some(&(from, _)) = self.unread.first()
            && from < self.feed.first()
        {
            let router = self.router.clone();
            let read = async move { router.etcd().old_changes(from).await };
            self.catch_up = Some((from, read.boxed()));
        }

        let Some((from, read)) = &mut self.catch_up else { return Poll::Pending };
        let from = *from;
        let changes = ready!(read.poll_unpin(context));
        self.catch_up = None;

        match changes? {
            OldChanges::Found(changes) => self.start_round(from, changes),
            OldChanges::TrimmedBefore(oldest) => self.cancel_compacted(from, oldest),
            OldChanges::Unavailable => {}
        }
        Poll::Ready(Ok(()))
    }

    /// Waits until the client has memory for a response, because one change can wake thousands of
    /// streams. The transport counts the response itself.
    fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        if self.memory.is_none()
            && let Some(account) = self.router.account.as_ref()
            && !account.can_reserve(MESSAGE_BYTES)
        {
            // A stalled stream is not polled, so it must not hold a place in the account's queue.
            let account = Arc::clone(account);
            let deadline = Instant::now() + MEMORY_WITHIN;
            let wait = async move { account.reserve(MESSAGE_BYTES, deadline).await.map(drop) };
            self.memory = Some(AbortOnDropHandle::new(tokio::spawn(wait)));
        }

        let Some(wait) = &mut self.memory else { return Poll::Ready(Ok(())) };
        let result = ready!(wait.poll_unpin(context));
        self.memory = None;
        Poll::Ready(
            result.unwrap_or_else(|_| Err(Error::new(Reason::NotServing, "the node is stopping"))),
        )
    }

    fn start_round(&mut self, from: Revision, changes: ChangeList) {
        let mut chunk = Chunk::new(from, changes);
        if chunk.end() == from {
            // A restore or a recovery has replaced the data without events.
            return self.cancel_compacted(from, from + 1);
        }

        let watches = self.take_unread(from, chunk.end());
        chunk.prepare(watches.len());
        self.round = Some(Round {
            watches,
            is_last: chunk.end() >= self.feed.next(),
            charge: self.router.account.as_ref().map(|account| account.force(chunk.size_bytes())),
            chunk: Arc::new(chunk),
        });
    }

    /// Removes the unread watches that need a revision from `from` up to, but excluding, `oldest`.
    fn cancel_compacted(&mut self, from: Revision, oldest: Revision) {
        for (_, id) in self.take_unread(from, oldest) {
            self.watches.remove(&id);
            self.notices.push_back(WatchSetUpdate::Compacted { id, oldest });
        }
    }

    fn take_unread(&mut self, from: Revision, end: Revision) -> BTreeSet<(Revision, WatchId)> {
        self.unread.extract_if((from, WatchId::MIN)..(end, WatchId::MIN), |_| true).collect()
    }
}

impl Watch {
    /// Returns the revision from which the index has reported matching changes, if it has, and
    /// arranges for a wakeup on the next report.
    fn take_notification(&mut self) -> Option<Revision> {
        let news = &self.registration.news;
        let mut first = None;
        while news.poll(&Context::from_waker(&self.waker)).is_ready() {
            first = first.or(news.from.lock().pop().map(|(_, from)| from));
        }
        first
    }
}

impl WatchSetUpdate {
    const fn id(&self) -> Option<WatchId> {
        match self {
            Self::Events { id, .. } | Self::Compacted { id, .. } => Some(*id),
            Self::Progress { id, .. } => *id,
        }
    }
}
