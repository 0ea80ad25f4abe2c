//! Watches as streams of changes.

use std::borrow::Cow;

use super::change::ChangeQueue;
use super::request::{Call, awaitable, options};
use super::{Change, Client, Error, Result, ResultStream};
use crate::proto::v1 as pb;
use crate::raw;

impl Client {
    /// Watches the given keys, prefixes and range, or all keys if none is given.
    ///
    /// Awaiting the builder establishes the watch, so the stream has every later change. The stream
    /// reconnects indefinitely, and ends only after a final error such as a revoked permission.
    ///
    /// ```
    /// # use kvstore_client::ChangeKind;
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let mut changes = client.watch().prefix("jobs/").await?;
    /// client.put("jobs/1", "build").await?;
    /// while let Some(change) = changes.try_next().await? {
    ///     if let ChangeKind::Put(job) = change.kind {
    ///         assert_eq!(job.key(), "jobs/1");
    ///         assert_eq!(job.json::<String>()?, "build");
    ///         break;
    ///     }
    /// }
    /// # Ok(()) });
    /// ```
    pub fn watch(&self) -> Watch {
        Watch {
            call: self.call(),
            message: pb::WatchRequest::default(),
            progress: false,
            resume: None,
        }
    }
}

/// The builder of [`Client::watch`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Watch {
    call: Call,
    message: pb::WatchRequest,
    progress: bool,
    resume: Option<String>,
}

awaitable!(Watch => ResultStream<Change>);

impl Watch {
    /// Adds a key to watch.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.message.keys.push(key.into());
        self
    }

    /// Adds a prefix to watch.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.message.prefixes.push(prefix.into());
        self
    }

    /// Starts with the current state of the keys, as puts.
    pub fn state(mut self) -> Self {
        self.message.state = true;
        self
    }

    /// Resumes from the [token](Change::token) of an earlier watch of the same keys.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.message.token = token.into();
        self
    }

    /// Continues after a saved [token](Change::token), or starts with the state if there is none.
    /// Excludes [`Self::state`] and [`Self::token`].
    pub fn resume<'a>(mut self, saved: impl Into<Option<&'a str>>) -> Self {
        self.resume = Some(saved.into().unwrap_or_default().to_owned());
        self
    }

    /// Yields [`Progress`](crate::ChangeKind::Progress) whenever a resume token arrives.
    pub fn progress(mut self) -> Self {
        self.progress = true;
        self
    }

    options!(bounds, filter, projection);

    async fn send(mut self) -> Result<ResultStream<Change>> {
        if let Some(saved) = self.resume {
            if self.message.state || !self.message.token.is_empty() {
                let message = "resume cannot be combined with state or token";
                return Err(Error::invalid("INVALID_REQUEST", message));
            }
            (self.message.state, self.message.token) = (saved.is_empty(), saved);
        }

        let mut queue = ChangeQueue::new(&self.message.token, self.progress);
        let mut watch = Box::new(raw::Watch::new(Cow::Owned(self.call.client()?), self.message));
        queue.receive(watch.next().await?)?;
        Ok(ResultStream::unfold((watch, queue), |(mut watch, mut queue)| async move {
            loop {
                if let Some(change) = queue.pop() {
                    return Ok(Some((change, (watch, queue))));
                }
                queue.receive(watch.next().await?)?;
            }
        }))
    }
}
