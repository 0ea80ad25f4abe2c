//! The calls of feeds, and the consumer loop.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::TryFutureExt as _;

use super::request::{Call, awaitable, seconds};
use super::{ChangeKind, Client, Entry, Error, Feed, Result};
use crate::proto::v1 as pb;
use crate::raw::Failure;

impl Client {
    /// Creates a feed of the changes below `prefix`. Returns false if it exists with the same definition.
    /// Needs the admin permission.
    pub fn create_feed(&self, name: impl Into<String>, prefix: impl Into<String>) -> CreateFeed {
        let (name, prefix) = (name.into(), Some(prefix.into()));
        CreateFeed {
            call: self.call(),
            message: pb::CreateFeedRequest { name, prefix, ..Default::default() },
        }
    }

    /// Deletes a feed with its unacknowledged changes. Returns false if it did not exist.
    pub async fn delete_feed(&self, name: impl Into<String>) -> Result<bool> {
        Ok(self.raw.delete_feed(pb::DeleteFeedRequest { name: name.into() }).await?.deleted)
    }

    /// Returns the feeds with their lag.
    pub async fn list_feeds(&self) -> Result<Vec<Feed>> {
        Ok(self.raw.list_feeds(pb::ListFeedsRequest::default()).await?.feeds)
    }

    /// Takes a feed for `lease`, and waits up to `wait` for its next batch. Most programs use
    /// [`Self::consume`] instead.
    pub async fn read_feed(
        &self,
        name: impl Into<String>,
        lease: u64,
        wait: Duration,
    ) -> Result<FeedBatch> {
        let request = pb::ReadFeedRequest { name: name.into(), lease, wait: Some(seconds(wait)?) };
        Ok(FeedBatch::new(self.raw.read_feed(request).await?))
    }

    /// Moves a feed past the batch with this `token`.
    pub async fn acknowledge_feed(
        &self,
        name: impl Into<String>,
        lease: u64,
        token: impl Into<String>,
    ) -> Result<()> {
        let request = pb::AcknowledgeFeedRequest { name: name.into(), lease, token: token.into() };
        Ok(self.raw.acknowledge_feed(request).await.map(drop)?)
    }

    /// Returns a consumer, which runs a handler for each batch of the feed `name`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// # let shutdown = tokio::sync::Notify::new();
    /// client.create_feed("orders", "orders/").state().await?;
    /// let handler = async |batch: kvstore_client::FeedBatch| -> kvstore_client::Result<()> {
    ///     println!("{} changes", batch.changes.len());
    /// #   shutdown.notify_one();
    ///     Ok(())
    /// };
    /// client.consume("orders").run(handler, shutdown.notified()).await?;
    /// # client.delete_feed("orders").await?;
    /// # Ok(()) });
    /// ```
    pub fn consume(&self, name: impl Into<String>) -> Consumer {
        Consumer { call: self.call(), name: name.into(), ttl: None }
    }
}

/// The changes of whole transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedBatch {
    /// True if changes were dropped, or the contents are about to begin. Discard the copy.
    pub reset: bool,
    /// The changes, in order for each key.
    pub changes: Vec<FeedChange>,
    /// True if a copy is not yet a complete state of the prefix after this batch.
    pub partial: bool,
    /// Acknowledges the batch. Empty if a wait has ended without a batch.
    pub token: String,
    /// True if a wait has ended while another consumer holds the feed.
    pub busy: bool,
}

/// A change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedChange {
    /// A put, a deletion or an expiry, with the key's version.
    pub kind: ChangeKind,
    /// The commit time, or `None` for a key of the current contents.
    pub time: Option<SystemTime>,
}

impl FeedBatch {
    fn new(message: pb::ReadFeedResponse) -> Self {
        let pb::ReadFeedResponse { reset, changes, partial, token, busy } = message;
        let changes = changes.into_iter().map(|change| {
            let kind = match change.kind() {
                pb::EventKind::Deleted => ChangeKind::Deleted,
                pb::EventKind::Expired => ChangeKind::Expired,
                _ => ChangeKind::Put,
            };
            let time =
                (change.time_ms > 0).then(|| UNIX_EPOCH + Duration::from_millis(change.time_ms));
            FeedChange { kind: kind(Entry::new(change.item.unwrap_or_default())), time }
        });
        Self { reset, changes: changes.collect(), partial, token, busy }
    }
}

/// The builder of [`Client::create_feed`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct CreateFeed {
    call: Call,
    message: pb::CreateFeedRequest,
}

awaitable!(CreateFeed => bool);

impl CreateFeed {
    /// Sets how long an unacknowledged change is kept. The default is 7 days.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.message.keep = self.call.check(seconds(keep));
        self
    }

    /// Sets the most bytes of unacknowledged changes. The default is 1 GiB.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.message.max_bytes = Some(bytes);
        self
    }

    /// Delivers the current contents of the prefix first, and after each reset.
    pub fn state(mut self) -> Self {
        self.message.state = true;
        self
    }

    /// Lets this user consume the feed, besides administrators.
    pub fn user(mut self, name: impl Into<String>) -> Self {
        self.message.user = name.into();
        self
    }

    async fn send(self) -> Result<bool> {
        Ok(self.call.client()?.create_feed(self.message).await?.created)
    }
}

/// The builder of [`Client::consume`].
#[derive(Debug, Clone)]
#[must_use = "a consumer does nothing until it is run"]
pub struct Consumer {
    call: Call,
    name: String,
    ttl: Option<u32>,
}

/// Why a consumer has ended.
enum Ended<E> {
    Call(Failure),
    Handler(E),
}

impl<E> From<Failure> for Ended<E> {
    fn from(failure: Failure) -> Self {
        Self::Call(failure)
    }
}

impl Consumer {
    /// Sets the time after which another consumer takes over from a dead one. The default is that of a lock.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = self.call.check(seconds(ttl));
        self
    }

    /// Handles and acknowledges batches until `stop` completes or the handler fails.
    ///
    /// A batch is delivered again unless it was acknowledged, so the handler must be idempotent. It runs in
    /// the caller's task together with the lease's renewals, so it must not block.
    pub async fn run<E: From<Error>, F: Future<Output = Result<(), E>>>(
        self,
        mut handler: impl FnMut(FeedBatch) -> F,
        stop: impl Future<Output = ()>,
    ) -> Result<(), E> {
        let handle = |batch| handler(FeedBatch::new(batch)).map_err(Ended::Handler);
        match self.call.client()?.consume(&self.name, self.ttl, handle, stop).await {
            Ok(()) => Ok(()),
            Err(Ended::Call(failure)) => Err(Error::from(failure).into()),
            Err(Ended::Handler(error)) => Err(error),
        }
    }
}
