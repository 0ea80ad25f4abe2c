//! Manages the history policies, and purges histories.

use std::time::Duration;

use super::request::{Call, awaitable, seconds};
use super::{Client, Error, HistoryPolicy, Result};
use crate::proto::v1 as pb;

impl Client {
    /// Starts to keep the past versions of the keys with this prefix, or changes the limits, and waits
    /// until the current values are recorded. Needs the admin permission.
    ///
    /// If the definition is probably a mistake, such as a `*` in the prefix, the server's warning is
    /// logged with `tracing`.
    pub fn enable_history(&self, prefix: impl Into<String>) -> EnableHistory {
        let message =
            pb::EnableHistoryRequest { prefix: Some(prefix.into()), ..Default::default() };
        EnableHistory { call: self.call(), message, waits: true }
    }

    /// Like [`Self::enable_history`], for the keys that start with a pattern, in which a segment `*`
    /// stands for any one segment, as in `tenants/*/config/`.
    pub fn enable_history_pattern(&self, pattern: impl Into<String>) -> EnableHistory {
        let message = pb::EnableHistoryRequest { pattern: pattern.into(), ..Default::default() };
        EnableHistory { call: self.call(), message, waits: true }
    }

    /// Removes a policy, and deletes its history. Returns false if the prefix had no policy, possibly
    /// because of an earlier attempt of this call. Needs the admin permission.
    pub async fn disable_history(&self, prefix: impl Into<String>) -> Result<bool> {
        let request =
            pb::DisableHistoryRequest { prefix: Some(prefix.into()), ..Default::default() };
        Ok(self.raw.disable_history(request).await?.disabled)
    }

    /// Like [`Self::disable_history`], for a policy with a pattern.
    pub async fn disable_history_pattern(&self, pattern: impl Into<String>) -> Result<bool> {
        let request = pb::DisableHistoryRequest { pattern: pattern.into(), ..Default::default() };
        Ok(self.raw.disable_history(request).await?.disabled)
    }

    /// Returns the history policies with their sizes, in prefix order.
    pub async fn history_policies(&self) -> Result<Vec<HistoryPolicy>> {
        let request = pb::ListHistoryPoliciesRequest::default();
        Ok(self.raw.list_history_policies(request).await?.policies)
    }

    /// Deletes all versions of a key except the newest, and returns their number. A deleted key
    /// loses its entire history. Needs the admin permission.
    pub async fn purge_history(&self, key: impl Into<String>) -> Result<u32> {
        let request = pb::PurgeHistoryRequest { key: key.into(), ..Default::default() };
        Ok(self.raw.purge_history(request).await?.purged)
    }

    /// Like [`Self::purge_history`], for all keys with this prefix, which must not be empty. The purge
    /// is not atomic, so repeat it after an error.
    pub async fn purge_history_prefix(&self, prefix: impl Into<String>) -> Result<u64> {
        let prefix = prefix.into();
        if prefix.is_empty() {
            let message = "the prefix is empty; to purge every key, call purge_all_history";
            return Err(Error::invalid("INVALID_REQUEST", message));
        }

        Ok(self.raw.purge_history_prefix(prefix).await?)
    }

    /// Like [`Self::purge_history_prefix`], for every key.
    pub async fn purge_all_history(&self) -> Result<u64> {
        Ok(self.raw.purge_history_prefix(String::new()).await?)
    }
}

/// The builder of [`Client::enable_history`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct EnableHistory {
    call: Call,
    message: pb::EnableHistoryRequest,
    waits: bool,
}

awaitable!(EnableHistory => HistoryPolicy);

impl EnableHistory {
    /// Keeps this many versions of each key, from 2 to 250. The default is the current limit, or 20.
    pub fn versions(mut self, versions: u32) -> Self {
        self.message.versions = Some(versions);
        self
    }

    /// Keeps a replaced or deleted version for this long, rounded up to whole seconds. The default
    /// is the current limit, or 90 days.
    pub fn keep(mut self, keep: Duration) -> Self {
        self.message.keep_seconds = self.call.check(period("keep", keep));
        self
    }

    /// Delays the effect of a lower limit, so that another call can raise the limit again without a
    /// loss. By default, a lower limit deletes versions at once.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.message.grace_seconds = self.call.check(period("grace", grace)).unwrap_or_default();
        self
    }

    /// Sets the punctuation character that ends a segment of the pattern. The default is `/`.
    pub fn delimiter(mut self, delimiter: char) -> Self {
        self.message.delimiter = delimiter.to_string();
        self
    }

    /// Returns once the policy exists, even if it is not ready.
    pub fn no_wait(mut self) -> Self {
        self.waits = false;
        self
    }

    /// Limits the whole call, including the wait, which is otherwise unlimited. The policy still
    /// becomes ready after a timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call.set_timeout(timeout);
        self
    }

    async fn send(self) -> Result<HistoryPolicy> {
        let client = self.call.polling_client()?;
        let response = client.enable_history(self.message).await?;
        let policy =
            response.policy.ok_or_else(|| Error::unexpected("response without a policy"))?;
        if !response.warning.is_empty() {
            tracing::warn!(prefix = policy.prefix.as_str(), "{}", response.warning);
        }

        if !self.waits {
            return Ok(policy);
        }
        Ok(client.wait_for_history(policy, |_| {}).await?)
    }
}

/// Rounds the duration of the option `name` up to whole seconds.
fn period(name: &str, duration: Duration) -> Result<u32> {
    seconds(duration).map_err(|_| {
        let message = format!("{name} is {duration:?}; the maximum is {}s", u32::MAX);
        Error::invalid("INVALID_REQUEST", message)
    })
}
