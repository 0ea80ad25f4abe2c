//! Manages the history policies, and purges histories.

use std::time::Duration;

use super::request::{Call, awaitable, seconds};
use super::{Client, Error, HistoryPolicy, Result};
use crate::proto::working::v1 as pb;

impl Client {
    /// Starts to keep the past versions of the keys with this prefix, or changes the limits, and waits
    /// until the current values are recorded. Needs the admin permission and cluster version 6.
    pub fn enable_history(&self, prefix: impl Into<String>) -> EnableHistory {
        let message =
            pb::EnableHistoryRequest { prefix: Some(prefix.into()), ..Default::default() };
        EnableHistory { call: self.call(), message, waits: true }
    }

    /// Removes a policy, and deletes its history. Returns false if the prefix had no policy, possibly
    /// because of an earlier attempt of this call. Needs the admin permission.
    pub async fn disable_history(&self, prefix: impl Into<String>) -> Result<bool> {
        let request = pb::DisableHistoryRequest { prefix: Some(prefix.into()) };
        Ok(self.raw.disable_history(request).await?.disabled)
    }

    /// Returns the history policies with their sizes, in prefix order.
    pub async fn history_policies(&self) -> Result<Vec<HistoryPolicy>> {
        let request = pb::ListHistoryPoliciesRequest::default();
        Ok(self.raw.list_history_policies(request).await?.policies)
    }

    /// Deletes all versions of a key except the newest, and returns their number. Needs the admin
    /// permission.
    pub async fn purge_history(&self, key: impl Into<String>) -> Result<u32> {
        Ok(self.raw.purge_history(pb::PurgeHistoryRequest { key: key.into() }).await?.purged)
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
        let rounded = seconds(keep).map_err(|_| {
            let message = format!("keep is {keep:?}; the maximum is {}s", u32::MAX);
            Error::invalid("INVALID_REQUEST", message)
        });
        self.message.keep_seconds = self.call.check(rounded);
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
        if !self.waits {
            return Ok(policy);
        }
        Ok(client.wait_for_history(policy, |_| {}).await?)
    }
}
