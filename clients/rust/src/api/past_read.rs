//! Reads keys as they were at a past time.

use std::time::SystemTime;

use futures::TryStreamExt as _;

use super::key_history::unix_ms;
use super::range::page_limit;
use super::request::{Call, awaitable, options};
use super::{Client, Entry, Result, ResultStream};
use crate::proto::v1 as pb;

impl Client {
    /// Reads a key as it was at `time`, and returns `None` if the key did not exist then. Fails
    /// unless the key's [history](Self::enable_history) reaches that time.
    ///
    /// The entry's TTL is the full lifetime that the key had then.
    pub async fn get_at(&self, key: impl Into<String>, time: SystemTime) -> Result<Option<Entry>> {
        let request = pb::ReadAtRequest {
            key: Some(key.into()),
            time_ms: unix_ms(time),
            ..Default::default()
        };
        Ok(self.raw.read_at(request).await?.versions.pop().map(Entry::from_version))
    }

    /// Like [`Self::get_at`], for the keys with this prefix, in key order. All reads of one time see
    /// the same state, which has each transaction whole or not at all.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.enable_history("prices/").await?;
    /// client.put("prices/tea", &3).await?;
    /// let time = client.history("prices/tea").await?[0].time();
    ///
    /// let prices = client.range_at("prices/", time).await?;
    /// assert_eq!(prices[0].json::<u32>()?, 3);
    /// # Ok(()) });
    /// ```
    pub fn range_at(&self, prefix: impl Into<String>, time: SystemTime) -> RangeAt {
        let message = pb::ReadAtRequest {
            prefix: Some(prefix.into()),
            time_ms: unix_ms(time),
            ..Default::default()
        };
        RangeAt { call: self.call(), message, limit: None }
    }
}

/// The builder of [`Client::range_at`]. Awaiting it collects all pages.
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct RangeAt {
    call: Call,
    message: pb::ReadAtRequest,
    limit: Option<u64>,
}

awaitable!(RangeAt => Vec<Entry>);

impl RangeAt {
    options!(bounds, limit, page_size, timeout);

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.message.omit_values = true;
        self
    }

    /// Returns a stream that fetches each page when it is needed.
    pub fn stream(self) -> ResultStream<Entry> {
        ResultStream::paged(self, |mut range| async move {
            let mut request = range.message.clone();
            request.limit = page_limit(range.limit, request.limit);

            let page = range.call.clone().client()?.read_at(request).await?;
            range.message.page_token = page.next_page_token;
            range.limit = range.limit.map(|left| left.saturating_sub(page.versions.len() as u64));

            let has_more = !range.message.page_token.is_empty() && range.limit != Some(0);
            Ok((
                page.versions.into_iter().map(Entry::from_version).collect(),
                has_more.then_some(range),
            ))
        })
    }

    async fn send(self) -> Result<Vec<Entry>> {
        self.stream().try_collect().await
    }
}
