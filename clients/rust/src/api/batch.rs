//! Reads and writes of many keys in one call.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::request::{Call, awaitable, encode, options};
use super::{Client, Entry, Result};
use crate::proto::v1 as pb;

impl Client {
    /// Stores many documents atomically, and returns their number. If a key is repeated, its last
    /// value is stored.
    pub fn batch_put(
        &self,
        entries: impl IntoIterator<Item = (impl Into<String>, impl Serialize)>,
    ) -> BatchPut {
        let mut call = self.call();
        let entries = entries.into_iter().map(|(key, value)| Ok((key.into(), encode(&value)?)));
        let entries = call.check(entries.collect()).unwrap_or_default();
        BatchPut { call, message: pb::BatchPutRequest { entries, ..Default::default() } }
    }

    /// Like [`Self::batch_put`], but stores JSON text byte for byte.
    pub fn batch_put_text(
        &self,
        entries: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> BatchPut {
        let entries = entries.into_iter().map(|(key, json)| (key.into(), json.into())).collect();
        BatchPut {
            call: self.call(),
            message: pb::BatchPutRequest { entries, ..Default::default() },
        }
    }

    /// Reads many keys. Returns the entries in request order, and omits missing keys.
    pub fn batch_get(&self, keys: impl IntoIterator<Item = impl Into<String>>) -> BatchGet {
        let keys = keys.into_iter().map(Into::into).collect();
        BatchGet { call: self.call(), message: pb::BatchGetRequest { keys, ..Default::default() } }
    }
}

/// The builder of [`Client::batch_put`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct BatchPut {
    pub(super) call: Call,
    pub(super) message: pb::BatchPutRequest,
}

awaitable!(BatchPut => u32);

impl BatchPut {
    options!(ttl, comment, request_id, timeout);

    /// Makes the batch atomic only within each shard, which avoids two-phase commit.
    pub fn per_shard(mut self) -> Self {
        self.message.per_shard = true;
        self
    }

    async fn send(self) -> Result<u32> {
        Ok(self.call.client()?.batch_put(self.message).await?.count)
    }
}

/// The builder of [`Client::batch_get`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct BatchGet {
    pub(super) call: Call,
    pub(super) message: pb::BatchGetRequest,
}

awaitable!(BatchGet => Vec<Entry>);

impl BatchGet {
    options!(consistency, timeout);

    /// Sends the request, and returns each deserialized document with its key.
    pub async fn json<T: DeserializeOwned>(self) -> Result<Vec<(String, T)>> {
        self.await?.iter().map(|entry| Ok((entry.key().to_owned(), entry.json()?))).collect()
    }

    async fn send(self) -> Result<Vec<Entry>> {
        let response = self.call.client()?.batch_get(self.message).await?;
        Ok(response.items.into_iter().map(Entry::new).collect())
    }
}
