//! The read functions and result types that earlier releases made public. A public struct cannot
//! gain a field such as the lease, so these are adapters over the internal types.

use std::task::Poll;

use tokio::time::Instant;

use crate::command::FoundValue;
use crate::error::Result;
use crate::prelude::*;
use crate::router::{Freshness, PageLimits, Query, ReadItem, Router, WatchMessage, Watcher};
use crate::shard::{Document, ReadDocument, ReadHandle, Shard};
use crate::state_machine::Event;
use crate::types::{Key, Value, Version};

/// One key of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The key.
    pub key: Key,
    /// The value, or `None` in a keys-only read.
    pub value: Option<Value>,
    /// The version of the write that stored it.
    pub version: Version,
    /// Seconds until the key expires, rounded up, or `None` if it has no TTL.
    pub ttl_seconds: Option<u32>,
}

impl Item {
    /// Builds an item from a document that a transaction read.
    pub fn found(key: Key, found: FoundValue) -> Self {
        item(ReadItem::found(key, found, None))
    }
}

impl From<Item> for ReadItem {
    fn from(Item { key, value, version, ttl_seconds }: Item) -> Self {
        Self { key, value, version, ttl_seconds, lease: None }
    }
}

/// Some items of a range, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The items.
    pub items: Vec<Item>,
    /// True if more items follow the last one.
    pub more: bool,
}

/// One message of a watch stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// True if the client must discard its state. A full scan follows.
    pub reset: bool,
    /// A page of the scan of the watched keys' current values.
    pub state: Vec<Item>,
    /// The key changes that this message delivers.
    pub events: Vec<Event>,
    /// A resume token, if it is safe to resume from this point.
    pub token: Option<String>,
}

fn document(ReadDocument { value, version, ttl_seconds, .. }: ReadDocument) -> Document {
    Document { value, version, ttl_seconds }
}

fn item(ReadItem { key, value, version, ttl_seconds, .. }: ReadItem) -> Item {
    Item { key, value, version, ttl_seconds }
}

fn items(items: Vec<ReadItem>) -> Vec<Item> {
    items.into_iter().map(item).collect()
}

impl Shard {
    /// As [`Self::read_key_standalone`], without the lease.
    pub fn get_alone(&self, key: &[u8]) -> Option<Option<Document>> {
        Some(self.read_key_standalone(key)?.map(document))
    }

    /// As [`Self::read_key`], without the lease.
    pub fn get(&self, handle: &ReadHandle, key: &[u8]) -> Result<Option<Document>> {
        Ok(self.read_key(handle, key)?.map(document))
    }

    /// As [`Self::read_keys`], without the leases.
    pub fn get_many(
        &self,
        handle: &ReadHandle,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, Document) -> Result<()>,
    ) -> Result<()> {
        self.read_keys(handle, keys, &mut |position, found| visit(position, document(found)))
            .map(drop)
    }
}

impl Router {
    /// As [`Self::read_key`], without the lease.
    pub async fn get(
        &self,
        key: &[u8],
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Option<Document>> {
        Ok(self.read_key(key, freshness, deadline).await?.map(document))
    }

    /// As [`Self::read_key_now`], without the lease.
    pub fn get_now(&self, key: &[u8], freshness: Freshness) -> Result<Option<Option<Document>>> {
        Ok(match self.read_key_now(key, freshness)? {
            Poll::Ready(found) => Some(found.map(document)),
            Poll::Pending => None,
        })
    }

    /// As [`Self::read_keys`], without the leases.
    pub async fn batch_get(
        &self,
        keys: Vec<Key>,
        bytes_max: usize,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Vec<Item>> {
        self.read_keys(keys, bytes_max, freshness, deadline).await.map(items)
    }

    /// As [`Self::read_keys_atomically`], without the leases.
    pub async fn get_all(
        &self,
        keys: Vec<Key>,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Vec<Item>> {
        self.read_keys_atomically(keys, bytes_max, deadline).await.map(items)
    }

    /// As [`Self::read_page`], without the leases.
    pub async fn page(
        &self,
        query: Query,
        limits: PageLimits,
        freshness: Freshness,
        deadline: Instant,
    ) -> Result<Page> {
        let page = self.read_page(query, limits, freshness, deadline).await?;
        Ok(Page { items: items(page.items), more: page.resume_after.is_some() })
    }
}

impl Watcher {
    /// As [`Self::next_update`], but copies the events and encodes the token.
    pub async fn next(&mut self, router: &Router, until: Option<Instant>) -> Result<Message> {
        let WatchMessage { reset, state, events, token } =
            self.next_update(router, until).await?.into_message();
        Ok(Message { reset, state: items(state), events, token })
    }
}
