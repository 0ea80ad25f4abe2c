//! Returns a key to a past version, or a prefix to a past time.

use std::time::{Duration, SystemTime};

use super::key_history::unix_ms;
use super::request::{Call, awaitable, options, seconds};
use super::{Client, Error, Result, RollbackPlan};
use crate::proto::v1 as pb;

impl Client {
    /// Writes the value of `to_version` again, and returns the key's new version, or 0 if
    /// `to_version` is a removal.
    ///
    /// Fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) unless the key has
    /// `if_version`, which is 0 for a deleted key.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.enable_history("limits/").await?;
    /// let good = client.put("limits/pool", &10).await?;
    /// let bad = client.put("limits/pool", &0).comment("save memory").await?;
    /// assert_eq!(client.history("limits/pool").await?[0].comment(), "save memory");
    ///
    /// client.rollback("limits/pool", good, bad).await?;
    /// assert_eq!(client.get("limits/pool").json().await?, Some(10));
    /// # Ok(()) });
    /// ```
    pub fn rollback(&self, key: impl Into<String>, to_version: u64, if_version: u64) -> Rollback {
        let step = pb::RollbackStep {
            key: key.into(),
            to_version: Some(to_version),
            if_version: Some(if_version),
            ttl: None,
        };
        let message = pb::RollbackRequest { steps: vec![step], ..Default::default() };
        Rollback { call: self.call(), message }
    }

    /// Computes the changes that would return a prefix to its state at `time`, and changes nothing.
    /// Fails if the history starts after that time, or if the plan has more than 100,000 keys.
    pub async fn plan_rollback(
        &self,
        prefix: impl Into<String>,
        time: SystemTime,
    ) -> Result<RollbackPlan> {
        let request = pb::PlanRollbackRequest {
            prefix: Some(prefix.into()),
            time_ms: unix_ms(time),
            ..Default::default()
        };
        Ok(self.raw.plan_rollback(request).await?)
    }

    /// Applies a plan with one transaction per page, and returns the number of changed keys.
    ///
    /// A page fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) if one of its keys
    /// has changed since the plan was made. Applied pages stay applied, and the error's metadata
    /// `restored` counts their keys. A new plan for the same time covers the rest.
    ///
    /// A page that a quota rejects is deferred, because the other pages may free the space, and is
    /// then retried for about three seconds.
    pub fn apply_rollback(&self, plan: RollbackPlan) -> ApplyRollback {
        ApplyRollback { call: self.call(), plan, comment: None }
    }
}

/// The builder of [`Client::rollback`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Rollback {
    call: Call,
    message: pb::RollbackRequest,
}

awaitable!(Rollback => u64);

impl Rollback {
    options!(comment, request_id, timeout);

    /// Sets the TTL of the restored value, or makes the value permanent with zero. By default, the
    /// version's last TTL starts again. A version with a lease needs this option, unless the key is
    /// still attached to that lease.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.message.steps[0].ttl = self.call.check(seconds(ttl));
        self
    }

    async fn send(self) -> Result<u64> {
        // The server would delete the key, but 0 usually stands for a version that was not found.
        if self.message.steps[0].to_version == Some(0) {
            let message = "to_version is 0; pass a version from the history, or delete the key";
            return Err(Error::invalid("INVALID_VERSION", message));
        }

        let response = self.call.client()?.rollback(self.message).await?;
        response.versions.first().copied().ok_or_else(|| Error::unexpected("empty response"))
    }
}

/// The builder of [`Client::apply_rollback`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ApplyRollback {
    call: Call,
    plan: RollbackPlan,
    comment: Option<String>,
}

awaitable!(ApplyRollback => usize);

impl ApplyRollback {
    options!(timeout);

    /// Leaves the plan's unreachable keys as they are. By default, such a plan is rejected.
    pub fn skip_unreachable(mut self) -> Self {
        self.plan.unreachable_keys.clear();
        self
    }

    /// Adds a comment of 1 to 256 bytes to the history of each changed key.
    pub fn comment(mut self, comment: impl Into<String>) -> Self {
        self.comment = Some(comment.into());
        self
    }

    async fn send(self) -> Result<usize> {
        Ok(self.call.client()?.apply_rollback(self.plan, self.comment).await?)
    }
}
