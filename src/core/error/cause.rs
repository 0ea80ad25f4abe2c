//! Error cases that the server distinguishes, although clients receive the same [`Reason`].
//!
//! A cause is local to its node. Peer messages carry the reason and the message, so an error from
//! another node has no cause.

use std::fmt;
use std::time::Duration;

use super::{Error, Reason};

/// A specific case of a [`Reason`]. Match on it instead of on an error's message or metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// A value has a JSON syntax error, as opposed to nesting too deeply, for example.
    ValueSyntax,
    /// A shard's only replica is corrupt. The message is safe to send to clients, because it
    /// reveals no path outside the data directory.
    OnlyReplicaCorrupt,
    /// A tenant has reached a limit of its quota, as opposed to a user reaching a rate limit.
    TenantFull,
}

impl Cause {
    /// Returns the reason that clients receive.
    pub const fn reason(self) -> Reason {
        match self {
            Self::ValueSyntax => Reason::InvalidJson,
            Self::OnlyReplicaCorrupt => Reason::Corruption,
            Self::TenantFull => Reason::Quota,
        }
    }

    /// Creates an error with this cause. See [`Error::new`] for the form of `message`.
    pub fn error(self, message: impl Into<String>) -> Error {
        let mut error = Error::new(self.reason(), message);
        error.0.cause = Some(self);
        error
    }

    /// As [`Self::error`], with the time that a client should wait before a retry.
    pub fn error_with_retry(self, message: String, retry_after: Duration) -> Error {
        let mut error = self.error(message);
        error.0.retry_after = Some(retry_after);
        error
    }
}

impl Error {
    /// True if the error was created on this node with `cause`.
    pub fn is_caused_by(&self, cause: Cause) -> bool {
        self.0.cause == Some(cause)
    }

    /// Attaches the usage of a full tenant, and the history's share of it. Unlike metadata, they are
    /// not sent to the client.
    pub fn with_tenant_usage(self, used: u64, history_bytes: u64) -> Error {
        let mut error = self;
        error.0.tenant_usage = Some((used, history_bytes));
        error
    }

    /// Returns the usage that [`Self::with_tenant_usage`] has attached.
    pub fn tenant_usage(&self) -> Option<(u64, u64)> {
        self.0.tenant_usage
    }

    /// Returns an error with another message, and the same reason, cause, delay and metadata.
    pub fn reworded(&self, message: String) -> Error {
        let mut error = Error::new(self.reason(), message);
        error.0.cause = self.0.cause;
        error.0.retry_after = self.0.retry_after;
        error.0.tenant_usage = self.0.tenant_usage;
        error.0.metadata.clone_from(&self.0.metadata);
        error
    }

    /// As [`Self::reworded`], for a write of which other parts were applied. The reason becomes
    /// OUTCOME_UNKNOWN, because the original reason promises that nothing was applied.
    pub fn after_partial_write(&self, message: String) -> Error {
        let mut error = self.reworded(message);
        error.0.reason = Reason::OutcomeUnknown;
        error
    }

    /// Attributes the error to a `part` of a request, which prefixes the message. The metadata
    /// entry comes first, so that a more specific entry of the same name overrides it.
    pub fn in_part(&self, part: impl fmt::Display, name: &'static str, value: &str) -> Error {
        let mut error = self.reworded(format!("{part}: {}", self.message()));
        error.0.metadata.insert(0, (name, value.to_owned()));
        error
    }
}
