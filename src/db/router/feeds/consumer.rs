//! Reads and acknowledges a feed's batches. Any node can do so, because all state is in the feed's keys.
//!
//! After a reset, a feed with contents first scans its prefix while writes continue, and then replays the
//! spool from before that scan. The copy is complete once the replay has passed the end of the scan, whose
//! offset the spooler records ([`Phase::Settling`]).

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::command::{Condition, LeaseRef, Operation, Predicate, Update};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value};
use kvstore_net::proto::v1::{EventKind, FeedChange, ReadFeedResponse};
use kvstore_storage::engine::Direction;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Feeds;
use super::rows::{
    Chunk, Phase, Position, StoredFeed, chunk_key, chunks_between, holder_key, position_key, put,
    spool_key,
};
use super::spooler::GROUP_BYTES_MAX;
use crate::router::records::has_version;
use crate::router::{Filter, Freshness, Name, PageLimits, Query, Start, Watcher};

/// The size of a batch, unless a single group is larger.
pub const FEED_BATCH_BYTES: usize = 1 << 20;

const PAGE: PageLimits = PageLimits { items: 1_000, bytes: FEED_BATCH_BYTES };

/// The chunks that one acknowledgment deletes, which are more than a batch has.
const ACKNOWLEDGED: PageLimits = PageLimits { items: 2 * PAGE.items, ..PAGE };

const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The result of trying to read a batch.
pub enum FeedRead {
    Batch(ReadFeedResponse),
    /// There is no batch, or another lease holds the feed, until one of the feed's keys changes.
    Pending {
        is_busy: bool,
    },
    /// The feed has changed, so the caller must load it again.
    Outdated,
}

/// The position after a batch. Clients see it as base64url of its JSON.
#[derive(Serialize, Deserialize)]
struct BatchToken {
    feed: String,
    /// The start of the spool that the batch is from.
    start: u64,
    position: Position,
}

impl Feeds<'_> {
    /// Takes `feed` for `lease` if it is free, and reads the batch after its position.
    ///
    /// # Errors
    ///
    /// LEASE_NOT_FOUND, and the errors of reads and writes.
    pub async fn read_batch(
        self,
        feed: &StoredFeed,
        lease: &LeaseRef,
        deadline: Instant,
    ) -> Result<FeedRead> {
        match feed.holder {
            None => {
                return self.take(&feed.name, lease, deadline).await.map(|()| FeedRead::Outdated);
            }
            Some(holder) if holder != lease.id => return Ok(FeedRead::Pending { is_busy: true }),
            Some(_) => {}
        }

        let StoredFeed { spool, position, .. } = feed;
        let batch = if self.stop_cause(feed)?.is_some() || position.offset > spool.end {
            None
        } else if position.offset < spool.start {
            let phase = if spool.definition.state {
                Phase::Contents(String::new())
            } else {
                Phase::Changes
            };
            let reset = ReadFeedResponse { reset: true, ..ReadFeedResponse::default() };
            Some((reset, Position { offset: spool.start, phase }))
        } else if let Phase::Contents(after) = &position.phase {
            Some(self.read_contents(feed, after, deadline).await?)
        } else {
            self.read_changes(feed, deadline).await?
        };

        let Some((batch, next)) = batch else {
            return self.restart(feed, deadline).await.map(|()| FeedRead::Outdated);
        };
        if next == *position {
            return Ok(FeedRead::Pending { is_busy: false });
        }

        let partial = next.phase != Phase::Changes;
        let token = BatchToken { feed: feed.name.to_string(), start: spool.start, position: next };
        let token = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&token).expect("it is serializable"));
        Ok(FeedRead::Batch(ReadFeedResponse { partial, token, ..batch }))
    }

    /// Starts a watch of the keys whose change can end a [`FeedRead::Pending`].
    ///
    /// # Errors
    ///
    /// The errors of watches.
    pub async fn watch(self, name: &Name, deadline: Instant) -> Result<Watcher> {
        let filter = Filter::new(vec![spool_key(name), holder_key(name)], &[], "", "")?;
        self.router.watches().watch(Arc::new(filter), true, Start::Now, deadline).await
    }

    /// Moves `feed` to the position in `token`, and deletes the chunks before it. Returns false if the
    /// feed has changed, so that the caller must load it again.
    ///
    /// # Errors
    ///
    /// CLAIM_LOST unless `lease` holds the feed; INVALID_TOKEN; the errors of reads and writes.
    pub async fn acknowledge(
        self,
        feed: &StoredFeed,
        lease: LeaseId,
        token: &str,
        deadline: Instant,
    ) -> Result<bool> {
        let StoredFeed { name, spool, .. } = feed;
        let BatchToken { start, position, .. } = decode_token(token, feed)?;
        if feed.holder != Some(lease) {
            let message = format!(
                "the lease does not hold the feed {name}, so the batch was not acknowledged; read the feed with a new lease"
            );
            return Err(Error::new(Reason::ClaimLost, message));
        }
        // Either the next batch is a reset, or this is a retry.
        if start != spool.start || position <= feed.position {
            return Ok(true);
        }

        let mut operations = vec![put(position_key(name), &position)];
        if position.offset > feed.first_unacknowledged() {
            let chunks = chunks_between(name, feed.first_unacknowledged(), position.offset, true);
            let chunks = self.router.read_page_per_key(&chunks, ACKNOWLEDGED, deadline).await?;
            operations.extend(chunks.items.into_iter().map(|it| Operation::Delete { key: it.key }));
        }

        let conditions = vec![
            Condition { key: holder_key(name), test: Predicate::Lease(lease) },
            has_version(position_key(name), feed.position_version),
        ];
        Ok(self.router.commit_if(conditions, operations, 0, deadline).await?.is_yes())
    }

    /// Attaches the holder's key to `lease`, unless another consumer is faster or the feed is deleted.
    async fn take(self, name: &Name, lease: &LeaseRef, deadline: Instant) -> Result<()> {
        let exists = |key, exists| Condition { key, test: Predicate::Exists(exists) };
        let conditions = vec![exists(holder_key(name), false), exists(spool_key(name), true)];
        let update = Update::PutLeased { value: Value::Json("true".into()), lease: lease.clone() };
        let put =
            Operation::Update { key: holder_key(name), if_version: None, update: update.into() };

        // A holder's key without a lease, as from an import, would otherwise block the feed forever.
        let key = holder_key(name);
        if !self.router.commit_if(conditions, vec![put], 0, deadline).await?.is_yes()
            && let Some(found) =
                self.router.read_key(key.as_bytes(), Freshness::Linearizable, deadline).await?
            && found.lease.is_none()
        {
            let conditions = vec![has_version(holder_key(name), found.version)];
            let delete = vec![Operation::Delete { key: holder_key(name) }];
            self.router.commit_if(conditions, delete, 0, deadline).await?;
        }
        Ok(())
    }

    /// Reads the page of the feed's keys that follows the key `after`.
    async fn read_contents(
        self,
        feed: &StoredFeed,
        after: &str,
        deadline: Instant,
    ) -> Result<(ReadFeedResponse, Position)> {
        let mut batch = ReadFeedResponse::default();
        let mut last: Option<Key> = None;
        for range in feed.definition().filter().ranges() {
            let end = range.end.map(<[u8]>::to_vec);
            let query = Query::of_bounds(range.start.to_vec(), end, Direction::Forward, false);
            let query = query.after(after.as_bytes());
            if last.is_some() || query.range().is_empty() {
                continue;
            }

            let page = self.router.read_page_per_key(&query, PAGE, deadline).await?;
            batch.changes.extend(page.items.into_iter().map(|item| FeedChange {
                kind: EventKind::Put.into(),
                item: Some(item.into()),
                time_ms: 0,
            }));
            last = page.resume_after;
        }

        let phase = last.map_or(Phase::Settling, |last| Phase::Contents(last.into_string()));
        Ok((batch, Position { offset: feed.position.offset, phase }))
    }

    /// Reads whole groups from the position. Returns `None` if a chunk is missing or malformed.
    async fn read_changes(
        self,
        feed: &StoredFeed,
        deadline: Instant,
    ) -> Result<Option<(ReadFeedResponse, Position)>> {
        let StoredFeed { name, spool, position, .. } = feed;
        let mut encoded = Vec::new();
        let mut offset = position.offset;
        // The offset and the length of `encoded` after the last whole group.
        let mut whole = (offset, 0);

        while whole.0 == position.offset && offset < spool.end {
            let chunks = chunks_between(name, offset, spool.end, false);
            let page = self.router.read_page_per_key(&chunks, PAGE, deadline).await?;

            // A spooler that failed within a large group may have left chunks at other offsets.
            let page_start = offset;
            for item in page.items {
                let value = item.value.filter(|_| item.key == chunk_key(name, offset));
                let Some(value) = value else { continue };
                let Some(chunk) = Chunk::decode(value.bytes()) else { return Ok(None) };

                encoded.extend_from_slice(chunk.payload);
                offset += value.bytes().len() as u64;
                if chunk.ends_group {
                    whole = (offset, encoded.len());
                }
            }
            if offset == page_start || encoded.len() > GROUP_BYTES_MAX + 2 * FEED_BATCH_BYTES {
                return Ok(None);
            }
        }

        let decoded = ReadFeedResponse::decode(&encoded[..whole.1]).ok();
        let Some(ReadFeedResponse { mut changes, .. }) = decoded else { return Ok(None) };
        if whole.0 == position.offset && offset > position.offset {
            return Ok(None);
        }

        // A user who may only write could otherwise give a feed a prefix that the user may read.
        let prefix = spool.definition.prefix.as_str();
        changes.retain(|change| change.item.as_ref().is_some_and(|it| it.key.starts_with(prefix)));

        let is_settled = spool.settled.is_some_and(|settled| whole.0 >= settled);
        let phase = if is_settled { Phase::Changes } else { position.phase.clone() };
        let batch = ReadFeedResponse { changes, ..ReadFeedResponse::default() };
        Ok(Some((batch, Position { offset: whole.0, phase })))
    }
}

fn decode_token(text: &str, feed: &StoredFeed) -> Result<BatchToken> {
    let text = Some(text).filter(|text| text.len() <= TOKEN_BYTES_MAX);
    let json = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    let token = json.and_then(|json| serde_json::from_slice::<BatchToken>(&json).ok());

    let is_valid = |token: &BatchToken| {
        let is_current = token.start == feed.spool.start;
        token.feed == feed.name.as_str() && (!is_current || token.position.offset <= feed.spool.end)
    };
    token.filter(is_valid).ok_or_else(|| {
        let message = format!("the token is not from a batch of the feed {}", feed.name);
        Error::new(Reason::InvalidToken, message).with("field", "token")
    })
}
