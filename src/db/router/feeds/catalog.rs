//! Creates, deletes, restarts and lists feeds.

use std::collections::BTreeSet;
use std::time::Duration;

use kvstore_core::command::Operation;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Version};
use kvstore_net::proto::v1;
use tokio::time::Instant;

use super::Feeds;
use super::rows::{
    CATALOG, Chunk, FeedDefinition, Phase, Position, Spool, StoredFeed, chunk_key, chunks_between,
    decode, fresh_offset, position_key, put, spool_key,
};
use super::spooler::PROGRESS_INTERVAL;
use crate::router::records::{has_number, has_version, key};
use crate::router::{Freshness, Name, ReadItem, Start};

/// The most feeds of a cluster, because one node runs all spoolers.
const FEEDS_MAX: usize = 32;

/// The limit for reading the documents of all feeds, whose tokens grow with the number of shards.
const DOCUMENTS_BYTES_MAX: usize = 4 << 20;

impl Feeds<'_> {
    /// Creates a feed. Returns false if it already exists.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the feed has another definition, or at the limit of feeds. The errors of
    /// reads, watches and writes.
    pub async fn create(
        self,
        name: &Name,
        definition: &FeedDefinition,
        deadline: Instant,
    ) -> Result<bool> {
        loop {
            let (mut names, version) = self.catalog(Freshness::Linearizable, deadline).await?;
            if let Some(feed) = self.load(name, deadline).await?
                && names.contains(name)
            {
                if feed.definition() == definition {
                    return Ok(false);
                }
                let message =
                    format!("the feed {name} exists with another definition; delete it first");
                return Err(Error::new(Reason::FailedPrecondition, message));
            }

            names.insert(name.clone());
            if names.len() > FEEDS_MAX {
                let message = format!("the cluster has the maximum of {FEEDS_MAX} feeds");
                return Err(Error::new(Reason::FailedPrecondition, message));
            }

            // A feed with contents begins with a reset, which any position before the start causes.
            let spool = self.new_spool(definition, 0, deadline).await?;
            let offset = if definition.state { 0 } else { spool.start };
            let position = Position { offset, phase: Phase::Changes };

            let conditions = vec![has_version(catalog_key(), version)];
            let operations = vec![
                put_catalog(&names),
                put(spool_key(name), &spool),
                put(position_key(name), &position),
            ];
            if self.router.commit_if(conditions, operations, 0, deadline).await?.is_yes() {
                return Ok(true);
            }
        }
    }

    /// Deletes a feed. Returns false if it does not exist.
    ///
    /// # Errors
    ///
    /// The errors of reads and writes. A retry deletes the remaining chunks.
    pub async fn delete(self, name: &Name, deadline: Instant) -> Result<bool> {
        loop {
            // A feed that is created under this name later has greater offsets.
            let end = fresh_offset(self.router.now_ms()? + 1);
            let (mut names, version) = self.catalog(Freshness::Linearizable, deadline).await?;
            let existed = names.remove(name);

            let deletes = StoredFeed::keys(name).map(|key| Operation::Delete { key });
            let conditions = vec![has_version(catalog_key(), version)];
            let operations = deletes.into_iter().chain([put_catalog(&names)]).collect();
            if self.router.commit_if(conditions, operations, 0, deadline).await?.is_yes() {
                self.delete_chunks(name, end, deadline).await?;
                return Ok(existed);
            }
        }
    }

    /// Reads a feed linearizably.
    ///
    /// # Errors
    ///
    /// The errors of reads.
    pub async fn load(self, name: &Name, deadline: Instant) -> Result<Option<StoredFeed>> {
        let keys = StoredFeed::keys(name).into();
        StoredFeed::decode(name, &self.read(keys, Freshness::Linearizable, deadline).await?)
    }

    /// Returns all feeds with their lag.
    ///
    /// # Errors
    ///
    /// The errors of reads.
    pub async fn list(self, deadline: Instant) -> Result<Vec<v1::Feed>> {
        let mut feeds = Vec::new();
        for feed in self.load_all(Freshness::Linearizable, deadline).await? {
            // A spooler that has stopped storing its progress may have any number of changes to append.
            let silence = self.age_of(feed.spool.updated_at)?;
            let stalled =
                Some(silence).filter(|it| *it > 2 * PROGRESS_INTERVAL).unwrap_or_default();
            let lag = self.backlog_age(&feed, deadline).await?.max(stalled);

            let FeedDefinition { prefix, keep, max_bytes, state, user } = feed.definition().clone();
            let stopped = self.stop_cause(&feed)?;
            feeds.push(v1::Feed {
                name: feed.name.to_string(),
                prefix: Some(prefix),
                keep,
                max_bytes,
                state,
                user,
                lag_seconds: if stopped.is_some() { 0.0 } else { lag.as_secs_f64() },
                lag_bytes: feed.lag_bytes(),
                lease: feed.holder.map(LeaseId::get),
                stopped: stopped.unwrap_or_default(),
            });
        }
        Ok(feeds)
    }

    pub(super) async fn load_all(
        self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<StoredFeed>> {
        let (names, _) = self.catalog(freshness, deadline).await?;
        if names.is_empty() {
            return Ok(Vec::new());
        }

        let keys = names.iter().flat_map(StoredFeed::keys).collect();
        let items = self.read(keys, freshness, deadline).await?;
        names.iter().filter_map(|name| StoredFeed::decode(name, &items).transpose()).collect()
    }

    /// Returns why `feed` has lost changes, if it has.
    pub(super) fn stop_cause(self, feed: &StoredFeed) -> Result<Option<String>> {
        let is_restored = feed.spool.cluster != self.router.base_route().cluster()?.to_string();
        let restored = is_restored.then(|| "it was restored from a backup".to_owned());
        Ok(feed.spool.stopped.clone().or(restored))
    }

    /// Returns the age of the oldest unacknowledged chunk.
    pub(super) async fn backlog_age(
        self,
        feed: &StoredFeed,
        deadline: Instant,
    ) -> Result<Duration> {
        if feed.lag_bytes() == 0 {
            return Ok(Duration::ZERO);
        }

        let key = chunk_key(&feed.name, feed.first_unacknowledged());
        let found = self.router.read_key(key.as_bytes(), Freshness::Linearizable, deadline).await?;
        let chunk = found.as_ref().and_then(|found| Chunk::decode(found.value.bytes()));
        chunk.map_or(Ok(Duration::ZERO), |chunk| self.age_of(chunk.written_at))
    }

    /// Starts a new spool at the next change, unless the spool or the position has changed since `feed`.
    pub(super) async fn restart(self, feed: &StoredFeed, deadline: Instant) -> Result<()> {
        let used = feed.spool.end.max(feed.position.offset);
        let spool = self.new_spool(feed.definition(), used, deadline).await?;

        // A running spooler changes the spool's version all the time, but not its start.
        let conditions = vec![
            has_number(spool_key(&feed.name), "/start", feed.spool.start),
            has_version(position_key(&feed.name), feed.position_version),
        ];
        let operations = vec![put(spool_key(&feed.name), &spool)];
        self.router.commit_if(conditions, operations, 0, deadline).await.map(drop)
    }

    /// Deletes the chunks before the offset `end`.
    pub(super) async fn delete_chunks(
        self,
        name: &Name,
        end: u64,
        deadline: Instant,
    ) -> Result<()> {
        self.router.delete_range(chunks_between(name, 0, end, true), deadline).await.map(drop)
    }

    /// Returns an empty spool that starts with the next change, after the offset `used`.
    async fn new_spool(
        self,
        definition: &FeedDefinition,
        used: u64,
        deadline: Instant,
    ) -> Result<Spool> {
        let watcher = self.router.watches().watch(definition.filter(), true, Start::Now, deadline);
        let token = watcher.await?.current_token(self.router);
        let stopping = || Error::new(Reason::NotServing, "the node is stopping");

        let now_ms = self.router.now_ms()?;
        let start = fresh_offset(now_ms + 1).max(used.saturating_add(1));
        Ok(Spool {
            definition: definition.clone(),
            cluster: self.router.base_route().cluster()?.to_string(),
            start,
            end: start,
            token: token.ok_or_else(stopping)?,
            updated_at: now_ms,
            settled: None,
            stopped: None,
        })
    }

    /// Returns the names of all feeds, and the catalog's version.
    pub(super) async fn catalog(
        self,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<(BTreeSet<Name>, Version)> {
        let Some(item) = self.read(vec![catalog_key()], freshness, deadline).await?.pop() else {
            return Ok((BTreeSet::new(), Version::ABSENT));
        };
        let names: Vec<String> = decode(&item)?;
        let names = names.iter().filter_map(|name| Name::new(name, "name").ok());
        Ok((names.take(FEEDS_MAX).collect(), item.version))
    }

    async fn read(
        self,
        keys: Vec<Key>,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<ReadItem>> {
        Box::pin(self.router.read_keys(keys, DOCUMENTS_BYTES_MAX, freshness, deadline)).await
    }

    fn age_of(self, time_ms: u64) -> Result<Duration> {
        Ok(Duration::from_millis(self.router.now_ms()?.saturating_sub(time_ms)))
    }
}

fn catalog_key() -> Key {
    key(CATALOG.to_owned())
}

/// Without feeds there is no catalog, so that the cluster's keys are only its users' again.
fn put_catalog(names: &BTreeSet<Name>) -> Operation {
    if names.is_empty() {
        return Operation::Delete { key: catalog_key() };
    }
    put(catalog_key(), &names.iter().map(Name::as_str).collect::<Vec<_>>())
}
