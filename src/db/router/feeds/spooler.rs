//! Appends a feed's changes to its spool, and stops the feed at its limits.
//!
//! A spooler ends at the first error or conflict. `maintenance.rs` then starts another, which resumes from
//! the stored token.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::{Operation, OperationResult};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Value;
use kvstore_net::proto::v1::{FeedChange, ReadFeedResponse};
use prost::Message as _;
use tokio::time::{Instant, sleep_until};

use super::Feeds;
use super::rows::{Chunk, Phase, Spool, StoredFeed, chunk_key, fresh_offset, put, spool_key};
use crate::injected_bugs::{self, Bug};
use crate::raft::DiskPressure;
use crate::router::records::{Committed, has_version};
use crate::router::{ChangeBatch, Filter, Name, Start, WatchUpdate, Watcher};

/// The interval at which a spooler checks the limits and the consumer's position.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Without changes of its own, a spooler stores its token after this time or this many change log rows.
/// The rows exceed what all spoolers write together, so idle spoolers do not keep each other busy.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
const PROGRESS_ROWS: u64 = 128;

/// The pause after a small append, which lets the next append take more changes.
const LINGER: Duration = Duration::from_millis(10);

const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_PER_TXN: usize = 8;

/// The largest group, which a consumer receives in one response.
pub(super) const GROUP_BYTES_MAX: usize = 32 << 20;

/// The size limit of every feed while disk space is low.
const LOW_SPACE_BYTES: u64 = 8 << 20;

const STEP_WITHIN: Duration = Duration::from_secs(30);

struct Spooler<'a> {
    feeds: Feeds<'a>,
    feed: StoredFeed,
    filter: Arc<Filter>,
    stored_at: Instant,
    /// True from when the consumer has read the contents, until the changes up to then are appended.
    is_settling: bool,
}

impl Feeds<'_> {
    /// Runs the spooler of the feed `name`, until the feed is stopped, deleted or restarted.
    pub(super) async fn spool(self, name: &Name) -> Result<()> {
        let unused = fresh_offset(self.router.now_ms()?);
        let Some(feed) = self.load(name, deadline()).await? else {
            return self.delete_chunks(name, unused, deadline()).await;
        };
        if feed.spool.stopped.is_some() {
            return self.delete_chunks(name, feed.spool.start, deadline()).await;
        }

        // The chunks from before a restart may be many, so their deletion must not delay the watch.
        let cleanup = self.delete_chunks(name, feed.first_unacknowledged(), deadline());
        let filter = feed.definition().filter();
        let mut spooler =
            Spooler { feeds: self, feed, filter, stored_at: Instant::now(), is_settling: false };
        let run = async {
            let cause = spooler.run().await?;
            spooler.stop(cause).await
        };

        let (cleaned, ran) = futures::future::join(cleanup, Box::pin(run)).await;
        ran.and(cleaned)
    }
}

impl Spooler<'_> {
    /// Appends changes until the feed must stop, and returns the cause.
    async fn run(&mut self) -> Result<String> {
        if let Some(cause) = self.feeds.stop_cause(&self.feed)? {
            return Ok(cause);
        }

        let router = self.feeds.router;
        let (filter, start) = (Arc::clone(&self.filter), Start::Token(&self.feed.spool.token));
        let mut watcher = match router.watches().watch(filter, false, start, deadline()).await {
            Err(error) if error.reason() == Reason::InvalidToken => {
                return Ok("its keys were overwritten".to_owned());
            }
            watcher => watcher?,
        };

        let mut next_check = Instant::now();
        loop {
            let is_over_size = self.feed.lag_bytes() > self.feed.definition().max_bytes;
            if is_over_size || Instant::now() >= next_check {
                if let Some(cause) = self.check(&mut watcher).await? {
                    return Ok(cause);
                }
                next_check = Instant::now() + CHECK_INTERVAL;
            }

            let until = if self.is_settling { Instant::now() + LINGER } else { next_check };
            let WatchUpdate::Changes(batch) = watcher.next_update(router, Some(until)).await?
            else {
                return Ok("the change log dropped changes before they were copied".to_owned());
            };
            let token = batch.encoded_token().expect("only a state scan withholds tokens");
            let group = encode_group(batch);
            if group.len() > GROUP_BYTES_MAX {
                return Ok(format!("a transaction changed more than {GROUP_BYTES_MAX} bytes"));
            }

            let has_settled = self.is_settling && watcher.has_caught_up();
            if !group.is_empty() || has_settled || self.is_progress_due(&token) {
                let started = Instant::now();
                self.append(&group, token, has_settled).await?;
                if group.len() < CHUNK_BYTES {
                    sleep_until(started + LINGER).await;
                }
            }
        }
    }

    /// Reads the consumer's position. Returns the cause if the feed has passed a limit.
    async fn check(&mut self, watcher: &mut Watcher) -> Result<Option<String>> {
        let current = self.feeds.load(&self.feed.name, deadline()).await?;
        let is_own = |feed: &StoredFeed| feed.spool_version == self.feed.spool_version;
        self.feed = current.filter(is_own).ok_or_else(superseded)?;
        let StoredFeed { spool, position, .. } = &self.feed;

        let has_read_contents = position.offset >= spool.start && position.phase == Phase::Settling;
        if has_read_contents && spool.settled.is_none() && !self.is_settling {
            watcher.mark_end(self.feeds.router, deadline()).await?;
            self.is_settling = true;
        }

        let (keep, max_bytes) = (spool.definition.keep, spool.definition.max_bytes);
        let settings = self.feeds.router.base_route().node_settings();
        let is_space_low = settings.is_some_and(|it| it.room.last_pressure() >= DiskPressure::Low);
        let age = self.feeds.backlog_age(&self.feed, deadline()).await?;

        Ok(if self.feed.lag_bytes() > max_bytes {
            Some(format!("its unacknowledged changes exceeded {max_bytes} bytes"))
        } else if is_space_low && self.feed.lag_bytes() > LOW_SPACE_BYTES {
            Some("disk space was low".to_owned())
        } else {
            let is_too_old = age > Duration::from_secs(keep.into());
            is_too_old.then(|| format!("a change was not acknowledged for {keep} s"))
        })
    }

    fn is_progress_due(&self, token: &str) -> bool {
        let rows = self.filter.rows_between(&self.feed.spool.token, token);
        self.stored_at.elapsed() >= PROGRESS_INTERVAL || rows.is_none_or(|it| it >= PROGRESS_ROWS)
    }

    /// Appends `group`, and stores the `token` after it.
    async fn append(&mut self, group: &[u8], token: String, has_settled: bool) -> Result<()> {
        let written_at = self.feeds.router.now_ms()?;
        let mut end = self.feed.spool.end;
        let mut puts = Vec::new();

        let mut payloads = group.chunks(CHUNK_BYTES).peekable();
        while let Some(payload) = payloads.next() {
            // Readers ignore the chunks after the end, so a large group may take several transactions.
            if puts.len() == CHUNKS_PER_TXN {
                self.store(self.feed.spool.clone(), std::mem::take(&mut puts)).await?;
            }

            let chunk =
                Chunk { ends_group: payloads.peek().is_none(), written_at, payload }.encode();
            let key = chunk_key(&self.feed.name, end);
            end += chunk.len() as u64;
            puts.push(Operation::Put { key, value: Value::Raw(chunk), ttl: None });
        }

        let settled = self.feed.spool.settled.or(has_settled.then_some(end));
        let spool =
            Spool { end, token, updated_at: written_at, settled, ..self.feed.spool.clone() };
        if injected_bugs::is(Bug::TokenBeforeChunks) && !puts.is_empty() {
            let early = Spool { end: self.feed.spool.end, ..spool.clone() };
            self.store(early, Vec::new()).await?;
            sleep_until(Instant::now() + CHECK_INTERVAL).await;
        }

        self.store(spool, puts).await?;
        self.is_settling &= !has_settled;
        Ok(())
    }

    /// Drops the backlog, and records why.
    async fn stop(&mut self, cause: String) -> Result<()> {
        let name = self.feed.name.clone();
        let end = self.feed.spool.end;
        let spool = Spool { start: end, stopped: Some(cause.clone()), ..self.feed.spool.clone() };

        match self.store(spool, Vec::new()).await {
            Ok(()) => {
                tracing::warn!(feed = %name, "the feed has dropped its changes, because {cause}");
            }
            // Deletes still work then, and the consumer also gets a reset for missing chunks.
            Err(error) if matches!(error.reason(), Reason::DiskFull | Reason::Quota) => {}
            Err(error) => return Err(error),
        }
        self.feeds.delete_chunks(&name, end, deadline()).await
    }

    /// Stores `spool` together with `chunks`, unless another writer has changed the spool.
    async fn store(&mut self, spool: Spool, mut chunks: Vec<Operation>) -> Result<()> {
        let key = spool_key(&self.feed.name);
        let conditions = vec![has_version(key.clone(), self.feed.spool_version)];
        chunks.push(put(key, &spool));

        let committed = self.feeds.router.commit_if(conditions, chunks, 0, deadline()).await?;
        let Committed::Yes(results) = committed else { return Err(superseded()) };
        let Some(OperationResult::Put(version)) = results.last() else {
            unreachable!("the last operation is a put");
        };

        (self.feed.spool, self.feed.spool_version) = (spool, *version);
        self.stored_at = Instant::now();
        Ok(())
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "the changes are freed before the group is written"
)]
fn encode_group(batch: ChangeBatch) -> Vec<u8> {
    let changes = batch.dated_events().map(|(time, event)| {
        let (kind, item) = event.clone().into_item();
        FeedChange { kind: kind.into(), item: Some(item.into()), time_ms: time.as_millis() }
    });
    ReadFeedResponse { changes: changes.collect(), ..ReadFeedResponse::default() }.encode_to_vec()
}

fn deadline() -> Instant {
    Instant::now() + STEP_WITHIN
}

fn superseded() -> Error {
    Error::new(Reason::VersionMismatch, "the feed was deleted or restarted, or has another spooler")
}
