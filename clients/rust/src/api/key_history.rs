//! Reads the past versions of keys.

use std::time::{SystemTime, UNIX_EPOCH};

use futures::TryStreamExt as _;

use super::request::{Call, awaitable, options};
use super::{Client, KeyVersion, Result, ResultStream};
use crate::proto::v1 as pb;

impl Client {
    /// Reads the versions of a key, newest first. Fails unless a [policy](Self::enable_history)
    /// covers the key.
    pub fn history(&self, key: impl Into<String>) -> History {
        let message = pb::ListVersionsRequest { key: Some(key.into()), ..Default::default() };
        History { call: self.call(), message }
    }

    /// Reads the versions of the keys with this prefix: in key order, and each key's newest first.
    pub fn history_prefix(&self, prefix: impl Into<String>) -> History {
        let message = pb::ListVersionsRequest { prefix: Some(prefix.into()), ..Default::default() };
        History { call: self.call(), message }
    }

    /// Reads one version of a key. Returns `None` if the history does not have that version.
    pub async fn get_version(
        &self,
        key: impl Into<String>,
        version: u64,
    ) -> Result<Option<KeyVersion>> {
        let request = pb::GetVersionRequest { key: key.into(), version };
        Ok(self.raw.get_version(request).await?.map(KeyVersion))
    }
}

/// The builder of [`Client::history`]. Awaiting it collects all pages.
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct History {
    call: Call,
    message: pb::ListVersionsRequest,
}

awaitable!(History => Vec<KeyVersion>);

impl History {
    options!(page_size, timeout);

    /// Omits the changes before this time.
    pub fn since(mut self, time: SystemTime) -> Self {
        self.message.since_ms = Some(unix_ms(time));
        self
    }

    /// Returns only the newest version of each key, and only if that version removed the key.
    pub fn deleted_only(mut self) -> Self {
        self.message.deleted_only = true;
        self
    }

    /// Omits the values.
    pub fn omit_values(mut self) -> Self {
        self.message.omit_values = true;
        self
    }

    /// Returns a stream that fetches each page when it is needed.
    pub fn stream(self) -> ResultStream<KeyVersion> {
        let client = match self.call.client() {
            Ok(client) => client,
            Err(error) => return ResultStream::failed(error),
        };

        ResultStream::paged(self.message, move |mut request| {
            let client = client.clone();
            async move {
                let page = client.list_versions(request.clone()).await?;
                request.page_token = page.next_page_token;
                let next = (!request.page_token.is_empty()).then_some(request);
                Ok((page.versions.into_iter().map(KeyVersion).collect(), next))
            }
        })
    }

    async fn send(self) -> Result<Vec<KeyVersion>> {
        self.stream().try_collect().await
    }
}

/// Converts a time to milliseconds since 1970, saturating at both ends.
pub(super) fn unix_ms(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
