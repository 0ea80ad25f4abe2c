//! Watches: streams of key changes, read from each shard's change log.
//!
//! | topic | module |
//! |---|---|
//! | a watcher: its filter, and its cursor in each shard | this file |
//! | the watches of an etcd stream, which use revisions instead of tokens | `etcd` |
//! | recent changes, fetched once for all watchers on a node | `feed` |
//! | the watched keys | `filter` |
//! | which watchers a change wakes | `index` |
//! | positions in a change log, and rollback detection | `position` |
//! | resume tokens | `token` |
//! | messages that several watchers can share | `update` |
//!
//! # Rules
//!
//! * A watcher is a [`Filter`] plus one cursor per shard. It is pull-based: nothing is queued, and
//!   the next message is built only after the client has taken the previous one.
//! * A change wakes only the matching watchers. Other watchers move their cursors past it when
//!   their next resume token is due.
//! * Between two tokens, each change of a key is delivered once and in order. There is no order
//!   across shards.
//! * The initial state is scanned page by page while writes continue, so changes that the scan
//!   already reflects may be delivered again. The state is complete at the next token.
//! * If the needed changes are no longer retained, the watcher sends a reset, which makes the
//!   client discard its state, and then rescans. This also happens after a resharding, a restore
//!   or a rollback of the data.

pub(crate) mod etcd;
mod feed;
pub(crate) mod filter;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod index;
mod large_changes;
mod position;
mod token;
mod update;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{select, try_join_all};
use smallvec::SmallVec;
use tokio::time::{Instant, Sleep, sleep};

pub use self::etcd::{EventBatch, WatchId, WatchOptions, WatchSet, WatchSetUpdate, is_transient};
pub(super) use self::feed::Hub;
use self::feed::{ChangeList, Feed};
pub use self::filter::Filter;
use self::index::Registration;
pub(super) use self::position::Position;
use self::token::{Format, Token};
pub use self::update::{BatchKey, ChangeBatch, WatchUpdate};
use super::Router;
use super::merge::{ReadItem, ReadPage};
use super::query::{PageLimits, Query};
use super::remote::ShardChanges;
use super::selection::Selection;
use super::shard_map::ShardMap;
use crate::budget::Account;
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::prelude::*;
use crate::shard::Freshness;
use crate::state_machine::Event;
use crate::storage::Direction;
use crate::types::ShardId;

/// Target size of the changes in a message. A single change may exceed it.
const MESSAGE_BYTES: usize = 1 << 20;

/// Page limits of the initial scan.
const PAGE: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };

/// Maximum interval between resume tokens, so that an idle watcher's latest token does not point to
/// changes that the change log has already dropped.
const TOKEN_EVERY: Duration = Duration::from_secs(30);

/// Timeout of an initial-scan or catch-up read.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// How long a watch without a deadline waits for memory. The wait is long, because all filtered
/// watchers of a large change take turns, and a watch that failed would only resume and wait again.
const MEMORY_WITHIN: Duration = Duration::from_mins(10);

/// Poll interval while waiting for a shard's change log to start.
const BEGIN_POLL: Duration = Duration::from_millis(100);

/// Where a watch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start<'a> {
    /// Start with the next change.
    Now,
    /// Start with a scan of the current state.
    State,
    /// Resume after the position in this token.
    Token(&'a str),
}

/// One message of a watch stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WatchMessage {
    /// True if the client must discard its state. A full scan follows.
    pub reset: bool,
    /// A page of the scan of the watched keys' current values.
    pub state: Vec<ReadItem>,
    /// The key changes that this message delivers.
    pub events: Vec<Event>,
    /// A resume token, if it is safe to resume from this point.
    pub token: Option<String>,
}

/// A pull-based watch: a key filter, and a change log cursor for each watched shard.
pub struct Watcher {
    filter: Arc<Filter>,
    /// The fingerprint of `filter`, which every token contains.
    fingerprint: u64,
    keys_only: bool,
    /// The field tests and the projection of the state scan.
    selection: Option<Arc<Selection>>,
    slices: ShardMap,
    cursors: SmallVec<[Cursor; 1]>,
    /// The shard to read first. It rotates so that a busy shard cannot starve the others.
    turn: usize,
    /// The key ranges whose current values have yet to be scanned.
    state: VecDeque<Query>,
    listed: Registration,
    /// The time at which the next token is due.
    token_due: Instant,
    /// Fires when a resume token is due. The timer is reused, because resetting it is cheaper than
    /// creating a timer for each event.
    timer: Pin<Box<Sleep>>,
    /// The client's memory budget account, which must have enough free memory for each message.
    account: Option<Arc<Account>>,
    /// True while the cursors may have passed changes that no returned message contains. It stays
    /// true if [`Self::next_update`] is cancelled during a read.
    is_reading: bool,
}

/// A watcher's position in one shard's change log.
struct Cursor {
    shard: ShardId,
    /// The sequence number of the next change to deliver.
    next: u64,
    /// True if there may be matching changes to read. If false, the watcher index reports the next
    /// matching change.
    is_unread: bool,
    /// No resume token is issued until the cursor reaches this sequence number, because the initial
    /// scan ran concurrently with earlier changes and may reflect only some of them.
    token_safe_from: u64,
    /// The end of the change log when the watch started.
    initial_end: u64,
    /// The position for resume tokens. It can be before `next`, but no change between the two
    /// matches the filter.
    resume_at: Position,
    feed: Arc<Feed>,
}

impl Router {
    /// Starts watching the keys of `filter`.
    ///
    /// # Errors
    ///
    /// INVALID_TOKEN; FAILED_PRECONDITION if the cluster keeps no change log; any read error.
    pub async fn watch(
        &self,
        filter: Arc<Filter>,
        keys_only: bool,
        start: Start<'_>,
        deadline: Instant,
    ) -> Result<Watcher> {
        let fingerprint = filter.fingerprint();
        let token = match start {
            Start::Token(text) => Some(Token::decode(text, fingerprint)?),
            Start::Now | Start::State => None,
        };

        let mut watcher = Watcher {
            listed: Registration::new(&self.hub, &filter),
            filter,
            fingerprint,
            keys_only,
            selection: None,
            slices: self.slices(),
            cursors: SmallVec::new(),
            turn: 0,
            state: VecDeque::new(),
            token_due: Instant::now(),
            timer: Box::pin(sleep(TOKEN_EVERY)),
            account: self.account.clone(),
            is_reading: false,
        };

        watcher.seek_to_end(self, deadline).await?;
        if let Some(token) = token {
            watcher.seek_to_token(self, token, deadline).await?;
        } else if start == Start::State {
            watcher.begin_state();
        }
        Ok(watcher)
    }
}

impl Watcher {
    /// Moves each cursor to the end of its shard's change log. Waits for shards whose change log
    /// has not started yet.
    async fn seek_to_end(&mut self, router: &Router, deadline: Instant) -> Result<()> {
        loop {
            let slices = router.slices();
            let shards: Vec<_> = self.filter.shards(slices).into_iter().collect();
            let ends = async {
                let next = router.next_changes(slices, &shards, deadline).await?;
                let ends = shards.iter().copied().zip(next).collect();
                router.end_positions(slices, ends, deadline).await
            };

            let ends = ends.await;
            match ends {
                Ok(ends) if !ends.contains(&Position::INVALID) => {
                    let cursor = |(shard, end): (ShardId, Position)| Cursor {
                        shard,
                        next: end.next,
                        is_unread: true,
                        token_safe_from: end.next,
                        initial_end: end.next,
                        resume_at: end,
                        feed: router.hub.feed(router, slices, shard, end),
                    };
                    self.cursors = shards.into_iter().zip(ends).map(cursor).collect();
                    self.slices = slices;
                    return Ok(());
                }
                // A watch that has cursors was already running, so the change logs are enabled.
                Ok(_) if Instant::now() >= deadline && !self.cursors.is_empty() => {
                    let message =
                        "not all shards have started their change logs yet; resume the watch";
                    return Err(Error::new(Reason::NotServing, message));
                }
                Ok(_) if Instant::now() >= deadline => {
                    let message = "watches are not available yet; check that kvstore.watch.history-time is above 0, and run `kvstore cluster upgrade` to find outdated nodes";
                    return Err(Error::new(Reason::FailedPrecondition, message));
                }
                Ok(_) => sleep(BEGIN_POLL).await,
                Err(_) if router.is_outdated(slices) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Moves the cursors back to the positions in the resume token. If a position is invalid, the
    /// next message makes the client discard its state, and a new scan follows.
    async fn seek_to_token(
        &mut self,
        router: &Router,
        token: Token,
        deadline: Instant,
    ) -> Result<()> {
        // A different cluster id is not an error, because a restored cluster has a new id.
        let fits = token.cluster == router.base_route().cluster()?
            && token.slices == ShardMap::ungrouped(self.slices.first, self.slices.count)
            && token.positions.len() == self.cursors.len();
        let mut verified: Option<Vec<Position>> = None;
        if fits {
            let checks = self.cursors.iter().zip(token.positions).map(|(cursor, claimed)| {
                router.verify_position(self.slices, (cursor.shard, cursor.next), claimed, deadline)
            });
            let checked = try_join_all(checks).await;
            if !router.raced_with_switch(self.slices, &checked) {
                verified = checked?.into_iter().collect();
            }
        }

        let positions = verified.unwrap_or_else(|| vec![Position::INVALID; self.cursors.len()]);
        for (cursor, position) in self.cursors.iter_mut().zip(positions) {
            cursor.next = position.next;
            cursor.resume_at = position;
            cursor.token_safe_from = 0;
        }
        Ok(())
    }

    fn begin_state(&mut self) {
        let query = |range: crate::storage::KeyRange<'_>| {
            let end = range.end.map(<[u8]>::to_vec);
            Query::of_bounds(range.start.to_vec(), end, Direction::Forward, self.keys_only)
        };
        self.state = self.filter.ranges().map(query).collect();
    }

    /// Restarts the watch with a new state scan.
    async fn reset(&mut self, router: &Router) -> Result<WatchMessage> {
        self.seek_to_end(router, Instant::now() + READ_WITHIN).await?;
        self.begin_state();
        Ok(WatchMessage { reset: true, ..WatchMessage::default() })
    }

    /// Reads the next page of the state scan. `query` is the first key range in `self.state`, which
    /// holds the ranges that remain to be scanned. On error the watcher is unchanged.
    async fn read_state(&mut self, router: &Router, query: Query) -> Result<WatchMessage> {
        let asked = query.clone().selecting(self.selection.clone());
        let page = router.with_read_permit(self.account.as_ref(), |router| async move {
            router.read_page_per_key(&asked, PAGE, Instant::now() + READ_WITHIN).await
        });
        let ReadPage { items, resume_after, .. } = page.await?;
        let deadline = Instant::now() + READ_WITHIN;
        let rest = resume_after.map(|last| query.after(last.as_bytes()));

        if rest.is_none() && self.state.len() == 1 && !injected_bugs::is(Bug::EarlyToken) {
            let shards: Vec<_> = self.cursors.iter().map(|cursor| cursor.shard).collect();
            let next = router.next_changes(self.slices, &shards, deadline).await?;
            for (cursor, next) in self.cursors.iter_mut().zip(next) {
                cursor.token_safe_from = next;
            }
        }

        self.token_due = Instant::now();
        self.state.pop_front();
        if let Some(rest) = rest {
            self.state.push_front(rest);
        }
        Ok(WatchMessage { state: items, ..WatchMessage::default() })
    }

    /// Takes the pending notifications from the watcher index, and marks the cursor of each
    /// notified shard as having unread changes.
    fn collect_notifications(&mut self) {
        let news = std::mem::take(&mut *self.listed.news.from.lock());
        for (shard, from) in news {
            let position = self.cursors.binary_search_by_key(&shard, |cursor| cursor.shard);
            // The watcher may have no cursor in this shard.
            if let Some(cursor) = position.ok().and_then(|it| self.cursors.get_mut(it)) {
                if !cursor.is_unread {
                    cursor.next = cursor.next.max(from);
                }
                cursor.is_unread = true;
            }
        }
    }

    /// Advances the idle cursors past changes that do not match the filter.
    fn skip_unmatched(&mut self) {
        // A feed notifies watchers before it advances `notified_up_to`. Holding this lock blocks
        // notifications, so no matching change can be skipped.
        let news = self.listed.news.from.lock();
        for cursor in self.cursors.iter_mut().filter(|cursor| !cursor.is_unread) {
            let from = match news.binary_search_by_key(&cursor.shard, |entry| entry.0) {
                Ok(index) => news[index].1,
                Err(_) => cursor.feed.notified_up_to(),
            };
            cursor.next = cursor.next.max(from);
        }
    }

    /// Returns the next events and advances past them, or `None` if some are no longer retained.
    async fn read_changes(&mut self, router: &Router) -> Result<Option<ChangeBatch>> {
        let mut batch = ChangeBatch::new(Arc::clone(&self.filter));
        // Each test and field adds work, and each field adds its name to the message.
        let bytes_max = MESSAGE_BYTES / self.selection.as_deref().map_or(1, Selection::passes);
        let count = self.cursors.len();
        self.turn = (self.turn + 1) % count.max(1);

        for position in 0..count {
            let cursor = &mut self.cursors[(self.turn + position) % count];
            while cursor.is_unread && batch.bytes < bytes_max {
                let read = cursor
                    .read(router, self.account.as_ref(), self.slices, bytes_max - batch.bytes)
                    .await;
                let changes = match read {
                    Ok(Some(changes)) => changes,
                    Ok(None) => return Ok(None),
                    // Deliver these events first. The next call will hit the error again.
                    Err(_) if batch.events > 0 => return Ok(Some(batch)),
                    Err(error) => return Err(error),
                };

                cursor.is_unread = !changes.is_empty();
                for change in changes {
                    if change.is_reset {
                        return Ok(None);
                    }
                    cursor.next += 1;
                    cursor.resume_at =
                        Position { next: cursor.next, checksum: Some(change.checksum) };
                    batch.push(change);
                }
            }
        }
        Ok(Some(batch))
    }

    /// True if a resume token is safe: the state scan is done, and every cursor has passed the
    /// changes made during it.
    fn can_issue_token(&mut self) -> bool {
        self.skip_unmatched();
        self.state.is_empty()
            && self.cursors.iter().all(|cursor| cursor.next >= cursor.token_safe_from)
    }

    /// True if all changes from before the start of the watch were delivered. A resumed watch delays
    /// its first empty message until then, because clients take that message to mean "up to date".
    fn has_caught_up(&self) -> bool {
        self.cursors.iter().all(|cursor| cursor.next >= cursor.initial_end)
    }

    fn token(&mut self, router: &Router, now: Instant) -> Result<Token> {
        self.token_due = now + TOKEN_EVERY;
        let positions = self.cursors.iter_mut().map(Cursor::resume_position).collect();
        token_at(router, self.fingerprint, self.slices, positions)
    }
}

#[easy_ext::ext(WatcherExt)]
pub impl Watcher {
    /// Applies `selection` to the state scan. The caller applies it to the events, which all
    /// watchers share.
    fn selecting(mut self, selection: Option<Arc<Selection>>) -> Self {
        self.selection = selection;
        self
    }

    /// Returns the next message. If no change arrives before `until` or before the next token is
    /// due, returns a message with only a token.
    ///
    /// # Errors
    ///
    /// Any read error. The watcher remains usable.
    async fn next_update(
        &mut self,
        router: &Router,
        until: Option<Instant>,
    ) -> Result<WatchUpdate> {
        loop {
            // Collect notifications first, because the index does not wake the watcher again for a
            // shard whose notification is still uncollected.
            self.collect_notifications();

            // Large and rarely needed futures are boxed, because they would otherwise enlarge this
            // function's future, which is created for every event.
            if router.is_outdated(self.slices) {
                return Box::pin(self.reset(router)).await.map(WatchUpdate::Message);
            }
            if let Some(query) = self.state.front().cloned() {
                match Box::pin(self.read_state(router, query)).await {
                    Err(_) if router.is_outdated(self.slices) => continue,
                    page => return page.map(WatchUpdate::Message),
                }
            }

            if let Some(account) = &self.account
                && self.cursors.iter().any(|cursor| cursor.is_unread)
                && !account.can_reserve(MESSAGE_BYTES)
            {
                // Wait until memory is available, because one change can wake thousands of
                // watchers, each of which may copy the change. The reservation is dropped
                // immediately, because the transport counts the copy against the memory budget
                // itself.
                let deadline = until.unwrap_or_else(|| Instant::now() + MEMORY_WITHIN);
                drop(Box::pin(account.reserve(MESSAGE_BYTES, deadline)).await?);
            }

            self.is_reading = true;
            let changes = match self.read_changes(router).await {
                Err(_) if router.is_outdated(self.slices) => None,
                changes => changes?,
            };
            let Some(mut batch) = changes else {
                return Box::pin(self.reset(router)).await.map(WatchUpdate::Message);
            };
            self.is_reading = false;

            let now = Instant::now();
            let is_over = until.is_some_and(|until| now >= until);
            let is_due = is_over || now >= self.token_due;
            if batch.events > 0
                || (is_due && self.can_issue_token() && (is_over || self.has_caught_up()))
            {
                if self.can_issue_token() {
                    batch.token = Some(self.token(router, now)?);
                }
                return Ok(WatchUpdate::Changes(batch));
            }

            let due = until.map_or(self.token_due, |until| until.min(self.token_due));
            // If a resume token is due but cannot be issued yet, poll until the changes made before
            // the watch started or during the initial scan have been read.
            let due = if is_due { now + BEGIN_POLL } else { due };
            // Wake up to send a token even if nothing changes.
            self.timer.as_mut().reset(due);
            select(poll_fn(|context| self.listed.news.poll(context)), self.timer.as_mut()).await;
        }
    }

    /// Returns a token for the current position without waiting, if it is safe to resume there.
    fn current_token(&mut self, router: &Router) -> Option<String> {
        if self.is_reading || !self.can_issue_token() {
            return None;
        }
        Some(self.token(router, Instant::now()).ok()?.encode())
    }
}

/// Returns the token that resumes at `positions`, one per watched shard.
pub(super) fn token_before(
    router: &Router,
    filter: &Filter,
    slices: ShardMap,
    positions: Vec<Position>,
) -> Result<String> {
    Ok(token_at(router, filter.fingerprint(), slices, positions.into())?.encode())
}

/// Builds a token in the newest format that all nodes can read.
fn token_at(
    router: &Router,
    fingerprint: u64,
    slices: ShardMap,
    positions: SmallVec<[Position; 1]>,
) -> Result<Token> {
    let route = router.base_route();
    let format = if route.allows_token_checksums() { Format::WithChecksums } else { Format::Plain };
    Ok(Token { format, cluster: route.cluster()?, fingerprint, slices, positions })
}

impl Cursor {
    /// Advances `resume_at` past the skipped changes if the feed has the checksum, and returns it.
    fn resume_position(&mut self) -> Position {
        if self.resume_at.next != self.next
            && let Some(position) = self.feed.position(self.next)
        {
            self.resume_at = position;
        }
        self.resume_at
    }

    /// Returns the next changes, at least one if any exist, or `None` if they are not retained.
    async fn read(
        &self,
        router: &Router,
        account: Option<&Arc<Account>>,
        slices: ShardMap,
        bytes_max: usize,
    ) -> Result<Option<ChangeList>> {
        if self.next == 0 {
            return Ok(None);
        }
        if let Some(changes) = self.feed.read(self.next, bytes_max) {
            if changes.is_empty() {
                self.feed.check()?;
            }
            return Ok(Some(changes));
        }

        let shard = self.shard;
        let next = self.next;
        let read = Box::pin(router.with_read_permit(account, move |router| async move {
            if let Some(changes) = router.hub.large_changes.get(shard, next) {
                return Ok(Some(changes));
            }

            let read = |freshness| router.changes_of(slices, shard, next, freshness, READ_WITHIN);
            let stale = read(Freshness::Stale).await?;

            // The feed is past this change, so a replica that has not reached it is lagging.
            let is_lagging = match &stale.changes {
                Some(changes) => changes.rows.is_empty(),
                None => stale.next <= next,
            };
            let ShardChanges { changes, .. } =
                if is_lagging { read(Freshness::Linearizable).await? } else { stale };

            // An empty list would mark the cursor as caught up, and it would skip to the feed's position.
            let changes = changes.filter(|changes| !changes.rows.is_empty());
            Ok(changes.map(|changes| router.hub.large_changes.decode(shard, &changes)))
        }));
        read.await
    }
}
