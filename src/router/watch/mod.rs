//! Watching keys: what changes, in the order of each shard.
//!
//! | what | where |
//! |---|---|
//! | a watcher: which keys, and where it stands in each shard | this file |
//! | the newest changes, read once for all watchers of a node | `feed` |
//! | wanted keys | `filter` |
//! | which watchers a change wakes | `index` |
//! | where a watcher stands, as text | `token` |
//!
//! # Rules
//!
//! * A watcher is a [`Filter`] and a number for each shard. Nothing is queued for it: its next
//!   message is made when its caller has taken the one before.
//! * A change wakes those who want it. The others pass over it when their next token is due.
//! * Each change of a key comes once and in order between two tokens. Shards have no common order.
//! * The state is read page by page while writes go on. So changes that it already has may come
//!   again, until the next token. There it is complete.
//! * When changes are not kept, the watcher is told to forget what it has, and the state
//!   follows. This also happens after a split or a restore.

mod feed;
mod filter;
mod index;
mod token;

use std::collections::{BTreeSet, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::future::select;
use tokio::time::{Instant, Sleep, sleep};

pub(super) use self::feed::Hub;
use self::feed::{Change, Feed, decode};
pub use self::filter::Filter;
use self::index::Registration;
use self::token::Token;
use super::merge::{Item, Page};
use super::query::{PageLimits, Query};
use super::remote::ShardChanges;
use super::shard_map::ShardMap;
use super::{Freshness, Router};
use crate::error::{Error, Reason, Result};
use crate::injected_bugs::{self, Bug};
use crate::state_machine::Event;
use crate::storage::Direction;
use crate::types::ShardId;

/// Bytes of changes after which a message ends. One change may be larger.
const MESSAGE_BYTES: usize = 1 << 20;

/// Limits of a part of the state.
const PAGE: PageLimits = PageLimits { items: 1_000, bytes: 256 << 10 };

/// Longest time without a token. A quiet watcher stays younger than the changes that are kept.
const TOKEN_EVERY: Duration = Duration::from_secs(30);

/// Time for a read of the state or of old changes.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// Pause between two looks for the beginning of a history.
const BEGIN_POLL: Duration = Duration::from_millis(100);

/// The place at which a watcher begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start<'a> {
    /// With the next change.
    Now,
    /// With all that is there.
    State,
    /// Behind a token.
    Token(&'a str),
}

/// Something to tell a watcher.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// True if the watcher has to forget what it has. The state follows.
    pub reset: bool,
    /// A part of the state.
    pub state: Vec<Item>,
    /// Changes.
    pub events: Vec<Event>,
    /// The way to go on from here, if nothing is told in part.
    pub token: Option<String>,
}

/// One who watches keys. See the [module](self).
pub struct Watcher {
    filter: Arc<Filter>,
    keys_only: bool,
    slices: ShardMap,
    stands: Vec<Cursor>,
    /// The shard that comes first in the next message, so that a busy one does not hide the others.
    turn: usize,
    /// Parts of the state that were not read yet.
    state: VecDeque<Query>,
    listed: Registration,
    /// The time at which the next token is due.
    token_due: Instant,
    /// Wakes the watcher then. Moving a timer back costs less than a new timer for each event.
    timer: Pin<Box<Sleep>>,
}

/// The place of a watcher in a shard.
struct Cursor {
    shard: ShardId,
    /// The number of the next change to tell.
    next: u64,
    /// False if the watcher wants no change from there on that it was not told of.
    is_unread: bool,
    /// No token is given before this number: the state may have earlier changes in part.
    whole_from: u64,
    feed: Arc<Feed>,
}

impl Router {
    /// Begins to watch the keys of `filter`.
    ///
    /// # Errors
    ///
    /// INVALID_TOKEN; FAILED_PRECONDITION if the cluster keeps no changes; those of reads.
    pub async fn watch(
        &self,
        filter: Arc<Filter>,
        keys_only: bool,
        start: Start<'_>,
        deadline: Instant,
    ) -> Result<Watcher> {
        let token = match start {
            Start::Token(text) => {
                let cluster = self.shards()[0].route().cluster()?;
                Some(Token::decode(text, cluster, filter.fingerprint())?)
            }
            Start::Now | Start::State => None,
        };
        let mut watcher = Watcher {
            listed: Registration::new(&self.hub, &filter),
            filter,
            keys_only,
            slices: self.slices(),
            stands: Vec::new(),
            turn: 0,
            state: VecDeque::new(),
            token_due: Instant::now(),
            timer: Box::pin(sleep(TOKEN_EVERY)),
        };
        watcher.stand_at_the_end(self, deadline).await?;
        if let Some(token) = token {
            watcher.go_back(&token);
            // The caller has a token already.
            watcher.token_due += TOKEN_EVERY;
        } else if start == Start::State {
            watcher.begin_state();
        }
        Ok(watcher)
    }
}

impl Watcher {
    /// Returns the next message. Waits for a change until `until` or the next token is due, and
    /// then tells where the watcher stands.
    ///
    /// # Errors
    ///
    /// Those of reads. The watcher may go on.
    pub async fn next(&mut self, router: &Router, until: Option<Instant>) -> Result<Message> {
        loop {
            // Looks first: nobody is told again before that.
            self.look();
            // Both are rare and large, and each event would pay for their size.
            if self.slices != router.slices() {
                return Box::pin(self.reset(router)).await;
            }
            if let Some(query) = self.state.front().cloned() {
                return Box::pin(self.read_state(router, query)).await;
            }
            let Some(events) = self.read_changes(router).await? else {
                return Box::pin(self.reset(router)).await;
            };
            let now = Instant::now();
            let is_due = now >= self.token_due || until.is_some_and(|until| now >= until);
            if !events.is_empty() || (is_due && self.is_whole()) {
                let token = if self.is_whole() { Some(self.token(router)?) } else { None };
                return Ok(Message { events, token, ..Message::default() });
            }
            let due = until.map_or(self.token_due, |until| until.min(self.token_due));
            // A token that is due waits for the changes that complete the state.
            let due = if is_due { now + BEGIN_POLL } else { due };
            // A token is due if nothing is new.
            self.timer.as_mut().reset(due);
            select(pin!(self.listed.news.wait()), self.timer.as_mut()).await;
        }
    }

    /// Stands behind the last change of each wanted shard. Waits for shards that have no history
    /// yet.
    async fn stand_at_the_end(&mut self, router: &Router, deadline: Instant) -> Result<()> {
        loop {
            let slices = router.slices();
            let shards: Vec<_> = if self.filter.keys.is_empty() {
                slices.shards().collect()
            } else {
                let keys = self.filter.keys.iter().map(|key| slices.shard_of(key.as_bytes()));
                keys.collect::<BTreeSet<_>>().into_iter().collect()
            };
            match router.next_changes(slices, &shards, deadline).await {
                Ok(next) if !next.contains(&0) => {
                    let stand = |(shard, next): (ShardId, u64)| {
                        let feed = router.hub.feed(router, slices, shard, next);
                        Cursor { shard, next, is_unread: true, whole_from: next, feed }
                    };
                    self.stands = shards.into_iter().zip(next).map(stand).collect();
                    self.slices = slices;
                    return Ok(());
                }
                Ok(_) if Instant::now() >= deadline => {
                    let message = "the cluster keeps no changes yet; if that stays so, kvstore.watch.history-time is 0, or a node has an older program, which kvstore cluster upgrade tells";
                    return Err(Error::new(Reason::FailedPrecondition, message));
                }
                Err(error) if slices == router.slices() => return Err(error),
                Ok(_) | Err(_) => sleep(BEGIN_POLL).await,
            }
        }
    }

    /// Stands where `token` says. If that place is not there, the next message is a reset.
    fn go_back(&mut self, token: &Token) {
        let fits = token.slices == self.slices && token.next.len() == self.stands.len();
        for (position, stand) in self.stands.iter_mut().enumerate() {
            // No change has the number 0. A later one than the last is of another history.
            let next = token.next.get(position).copied().filter(|next| fits && *next <= stand.next);
            stand.next = next.unwrap_or(0);
            stand.whole_from = 0;
        }
    }

    fn begin_state(&mut self) {
        let query = |range: crate::storage::KeyRange<'_>| {
            let end = range.end.map(<[u8]>::to_vec);
            Query::of_bounds(range.start.to_vec(), end, Direction::Forward, self.keys_only)
        };
        self.state = self.filter.ranges().map(query).collect();
    }

    /// Begins anew with the state.
    async fn reset(&mut self, router: &Router) -> Result<Message> {
        self.stand_at_the_end(router, Instant::now() + READ_WITHIN).await?;
        self.begin_state();
        Ok(Message { reset: true, ..Message::default() })
    }

    /// Reads a page of `query`, the first unread part of the state. An error changes nothing.
    async fn read_state(&mut self, router: &Router, query: Query) -> Result<Message> {
        let asked = query.clone();
        let page = router.in_turn(|router| async move {
            router.page(asked, PAGE, Freshness::Linearizable, Instant::now() + READ_WITHIN).await
        });
        let Page { items, more } = page.await?;
        let deadline = Instant::now() + READ_WITHIN;
        let rest = items.last().filter(|_| more).map(|last| query.after(last.key.as_bytes()));
        if rest.is_none() && self.state.len() == 1 && !injected_bugs::is(Bug::EarlyToken) {
            let shards: Vec<_> = self.stands.iter().map(|stand| stand.shard).collect();
            let next = router.next_changes(self.slices, &shards, deadline).await?;
            for (stand, next) in self.stands.iter_mut().zip(next) {
                stand.whole_from = next;
            }
        }
        self.token_due = Instant::now();
        self.state.pop_front();
        if let Some(rest) = rest {
            self.state.push_front(rest);
        }
        Ok(Message { state: items, ..Message::default() })
    }

    /// Notes in which shards there is something to read.
    fn look(&mut self) {
        let news = std::mem::take(&mut *self.listed.news.from.lock());
        for (shard, from) in news {
            let position = self.stands.binary_search_by_key(&shard, |stand| stand.shard);
            // It may be the shard of other keys.
            if let Some(stand) = position.ok().and_then(|it| self.stands.get_mut(it)) {
                if !stand.is_unread {
                    stand.next = stand.next.max(from);
                }
                stand.is_unread = true;
            }
        }
    }

    /// Moves on behind changes that the watcher does not want.
    fn pass_over(&mut self) {
        // A feed tells of a change before it moves this number. The lock keeps it from telling now.
        let news = self.listed.news.from.lock();
        for stand in self.stands.iter_mut().filter(|stand| !stand.is_unread) {
            let from = news.get(&stand.shard).copied().unwrap_or_else(|| stand.feed.told());
            stand.next = stand.next.max(from);
        }
    }

    /// Returns the next events, and moves on behind them. `None` if some are not kept.
    async fn read_changes(&mut self, router: &Router) -> Result<Option<Vec<Event>>> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        let count = self.stands.len();
        self.turn = (self.turn + 1) % count.max(1);
        for position in 0..count {
            let stand = &mut self.stands[(self.turn + position) % count];
            while stand.is_unread && bytes < MESSAGE_BYTES {
                let read = stand.read(router, self.slices, MESSAGE_BYTES - bytes).await;
                let changes = match read {
                    Ok(Some(changes)) => changes,
                    Ok(None) => return Ok(None),
                    // The next call meets the error again.
                    Err(_) if !events.is_empty() => return Ok(Some(events)),
                    Err(error) => return Err(error),
                };
                stand.is_unread = !changes.is_empty();
                for change in changes {
                    if change.events.is_empty() {
                        return Ok(None);
                    }
                    stand.next += 1;
                    let wanted =
                        change.events.iter().filter(|event| self.filter.contains(&event.key));
                    let before = events.len();
                    events.extend(wanted.cloned());
                    if events.len() > before {
                        bytes += change.bytes;
                    }
                }
            }
        }
        Ok(Some(events))
    }

    /// True if no change is told in part.
    fn is_whole(&mut self) -> bool {
        self.pass_over();
        self.state.is_empty() && self.stands.iter().all(|stand| stand.next >= stand.whole_from)
    }

    fn token(&mut self, router: &Router) -> Result<String> {
        self.token_due = Instant::now() + TOKEN_EVERY;
        let next = self.stands.iter().map(|stand| stand.next).collect();
        token_before(router, &self.filter, self.slices, next)
    }
}

/// Returns the token of a watcher whose next changes have the numbers `next`, one for each shard
/// that it watches.
pub(super) fn token_before(
    router: &Router,
    filter: &Filter,
    slices: ShardMap,
    next: Vec<u64>,
) -> Result<String> {
    let (cluster, fingerprint) = (router.shards()[0].route().cluster()?, filter.fingerprint());
    Ok(Token { cluster, fingerprint, slices, next }.encode())
}

impl Cursor {
    /// Returns the next changes, at least one if there is any; `None` if it is not kept.
    async fn read(
        &self,
        router: &Router,
        slices: ShardMap,
        bytes_max: usize,
    ) -> Result<Option<Vec<Arc<Change>>>> {
        if self.next == 0 {
            return Ok(None);
        }
        if let Some(changes) = self.feed.read(self.next, bytes_max) {
            if changes.is_empty() {
                self.feed.check()?;
            }
            return Ok(Some(changes));
        }
        let (shard, next) = (self.shard, self.next);
        let told = router.in_turn(move |router| async move {
            router.changes_of(slices, shard, next, READ_WITHIN).await
        });
        let ShardChanges { changes, .. } = told.await?;
        Ok(changes.map(|changes| decode(&changes).into_iter().map(Arc::new).collect()))
    }
}
