//! Watches: streams of key changes, read from each shard's change log.
//!
//! | topic | module |
//! |---|---|
//! | a watcher and its messages | this file |
//! | starting and resuming a watcher | `start` |
//! | the initial scan, and resets | `scan` |
//! | a watcher's position in one shard | `cursor` |
//! | the order of the shards' changes, and whole transactions | `merge` |
//! | catch-up reads behind the feeds | `log_reader` |
//! | following the change logs across a resharding | `switches` |
//! | the watches of an etcd stream, which use revisions instead of tokens | `etcd` |
//! | recent changes, fetched once for all watchers on a node | `feed` |
//! | the watched keys | `filter` |
//! | which watchers a change wakes | `index` |
//! | positions in a change log, and rollback detection | `position` |
//! | resume tokens | `token` |
//! | what durable feeds and queues need of a watcher | `durable` |
//! | messages that several watchers can share | `update` |
//!
//! # Rules
//!
//! * A watcher is a [`Filter`] plus one cursor per shard. It is pull-based: nothing is queued, and
//!   the next message is built only after the client has taken the previous one.
//! * A change wakes only the matching watchers. Other watchers move their cursors past it when
//!   their next resume token is due.
//! * Between two tokens, each change of a key is delivered once and in order, and each
//!   transaction entirely or not at all.
//! * The initial state is scanned page by page while writes continue, so changes that the scan
//!   already reflects may be delivered again. The state is complete at the next token.
//! * If the needed changes are no longer retained, the watcher sends a reset, which makes the
//!   client discard its state, and then rescans. This also happens after a restore, a rollback of
//!   the data, or a resharding below cluster version 6.

mod cursor;
mod durable;
pub(crate) mod etcd;
mod feed;
pub(crate) mod filter;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod index;
mod large_changes;
mod log_reader;
mod merge;
mod position;
mod scan;
mod start;
mod switches;
mod token;
mod update;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{select, select_all};
use kvstore_core::error::Result;
use smallvec::SmallVec;
use tokio::time::{Instant, Sleep};

use self::cursor::{Cursor, Milestone};
pub use self::etcd::{EventBatch, WatchId, WatchOptions, WatchSet, WatchSetUpdate, is_transient};
pub(super) use self::feed::Hub;
pub use self::filter::Filter;
use self::index::Registration;
pub(super) use self::position::Position;
use self::token::{Format, Token};
pub use self::update::{BatchKey, ChangeBatch, WatchUpdate};
use super::Router;
use super::merge::ReadItem;
use super::query::Query;
use super::selection::Selection;
use super::shard_map::ShardMap;
use crate::budget::Account;
use crate::state_machine::Event;

/// Target size of the changes in a message. A single change may exceed it.
const MESSAGE_BYTES: usize = 1 << 20;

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

/// Starts watches, and reads the shards' change logs for them.
#[derive(Clone, Copy)]
pub struct Watches<'a> {
    router: &'a Router,
    hub: &'a Arc<Hub>,
}

impl<'a> Watches<'a> {
    pub(super) const fn new(router: &'a Router, hub: &'a Arc<Hub>) -> Self {
        Self { router, hub }
    }
}

/// A pull-based watch: a key filter, and a change log cursor for each watched shard.
pub struct Watcher {
    filter: Arc<Filter>,
    /// The fingerprint of `filter`, which every token contains.
    fingerprint: u64,
    keys_only: bool,
    /// The field tests and the projection of the state scan.
    selection: Option<Arc<Selection>>,
    /// The layout of the cursors, which may be retired.
    slices: ShardMap,
    cursors: SmallVec<Cursor, 1>,
    /// The ends of the change logs after the state scan. No resume token is issued before them,
    /// because the scan ran concurrently with earlier changes and may reflect only some of them.
    scan_end: Option<Box<Milestone>>,
    /// The ends of the change logs when the watch was resumed.
    initial_end: Option<Box<Milestone>>,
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

impl Watcher {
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

    /// True if a resume token is safe: the state scan is done, and every cursor has passed the
    /// changes made during it.
    fn can_issue_token(&mut self) -> bool {
        self.skip_unmatched();
        self.state.is_empty() && Milestone::pass(&mut self.scan_end, self.slices, &self.cursors)
    }

    /// True if all changes from before the start of the watch were delivered. A resumed watch delays
    /// its first empty message until then, because clients take that message to mean "up to date".
    pub(super) fn has_caught_up(&mut self) -> bool {
        Milestone::pass(&mut self.initial_end, self.slices, &self.cursors)
    }

    fn token(&mut self, router: &Router, now: Instant) -> Result<Token> {
        self.token_due = now + TOKEN_EVERY;
        let positions = self.cursors.iter_mut().map(Cursor::resume_position).collect();
        let token = token_at(router, self.fingerprint, self.slices, positions)?;

        let ahead = self.cursors.iter().map(|cursor| &cursor.ahead).enumerate();
        let ahead = ahead.filter(|(_, ahead)| !ahead.numbers.is_empty());
        Ok(token.with_ahead(ahead.map(|(index, ahead)| (index, ahead.clone())).collect()))
    }

    /// Applies `selection` to the state scan. The caller applies it to the events, which all
    /// watchers share.
    pub fn selecting(mut self, selection: Option<Arc<Selection>>) -> Self {
        self.selection = selection;
        self
    }

    /// Returns the next message. If no change arrives before `until` or before the next token is
    /// due, returns a message with only a token.
    ///
    /// # Errors
    ///
    /// Any read error. The watcher remains usable.
    pub async fn next_update(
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
            if self.is_stranded(router) {
                return Box::pin(self.reset(router)).await.map(WatchUpdate::Message);
            }
            if let Some(query) = self.state.front().cloned() {
                return Box::pin(self.read_state(router, query)).await.map(WatchUpdate::Message);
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
                Err(_) if self.is_stranded(router) => None,
                changes => changes?,
            };
            let Some((mut batch, awaited)) = changes else {
                return Box::pin(self.reset(router)).await.map(WatchUpdate::Message);
            };
            self.is_reading = false;

            // Crossing before the batch is returned keeps its token independent of the retired logs.
            if self.cross_switch(router) && batch.events == 0 {
                continue;
            }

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
            let woken =
                select(poll_fn(|context| self.listed.news.poll(context)), self.timer.as_mut());
            if awaited.is_empty() {
                woken.await;
            } else {
                // The index reports only matching changes, but a transaction may wait for others.
                let feeds =
                    awaited.into_iter().map(|(feed, seen)| Box::pin(feed.advanced_from(seen)));
                select(woken, select_all(feeds)).await;
            }
        }
    }

    /// Returns a token for the current position without waiting, if it is safe to resume there.
    pub fn current_token(&mut self, router: &Router) -> Option<String> {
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

fn token_at(
    router: &Router,
    fingerprint: u64,
    slices: ShardMap,
    positions: SmallVec<Position, 1>,
) -> Result<Token> {
    Ok(Token {
        format: Format::WithChecksums,
        cluster: router.base_route().cluster()?,
        fingerprint,
        slices,
        positions,
        ahead: Vec::new(),
    })
}
