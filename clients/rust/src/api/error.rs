//! The error type and its categories.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tonic::Code;

use crate::raw::Failure;

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request or the configuration is invalid, or exceeds a limit.
    InvalidArgument,
    /// The key does not have the required version, or a transaction kept conflicting.
    VersionMismatch,
    /// The key to touch or patch does not exist.
    KeyNotFound,
    /// The document has no part at the JSON Pointer.
    FieldNotFound,
    /// The lease has expired or was revoked.
    LeaseNotFound,
    /// A JSON Patch does not apply to the document.
    PatchFailed,
    /// The node's release does not have the call, which had no effect.
    Unsupported,
    /// The cluster is overloaded. Nothing was written.
    Overloaded,
    /// No node could serve the request. Nothing was written.
    Unavailable,
    /// The write may or may not have been applied.
    OutcomeUnknown,
    /// A read or a wait timed out.
    DeadlineExceeded,
    /// The credential is missing or invalid.
    Unauthenticated,
    /// The user lacks a permission.
    PermissionDenied,
    /// The node found corrupt data.
    Corruption,
    /// The client or the cache was closed.
    Closed,
    /// The stored value cannot be deserialized as the requested type.
    Decode,
    /// Any other error; see [`Error::reason`].
    Other,
    /// The write would add data to a tenant that has reached its quota; see [`Error::tenant`].
    /// Nothing was written, and the client does not retry.
    QuotaExceeded,
    /// A lock was lost during the work that it protects, so another holder may have run.
    LockLost,
    /// A worker no longer has its job, or a consumer its feed. Nothing was written.
    ClaimLost,
    /// The feed does not exist.
    FeedNotFound,
}

/// The final error of a call, after all retries.
///
/// ```
/// # use kvstore_client::ErrorKind;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
/// client.put("names/ada", "taken").await?;
/// let error = client.put("names/ada", "mine").if_absent().await.unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::VersionMismatch);
/// # Ok(()) });
/// ```
#[derive(Debug, Clone)]
pub struct Error {
    kind: ErrorKind,
    failure: Arc<Failure>,
}

impl Error {
    /// Returns the category.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the gRPC status code.
    pub fn code(&self) -> Code {
        self.failure.reported().0
    }

    /// Returns a stable identifier such as `INVALID_KEY`, which is empty for a transport error.
    pub fn reason(&self) -> &str {
        self.failure.reported().1
    }

    /// Returns the description, without the reason.
    pub fn message(&self) -> &str {
        &self.failure.message
    }

    /// Returns the server's machine-readable details, such as the limit that was exceeded.
    pub fn metadata(&self) -> &BTreeMap<String, String> {
        &self.failure.metadata
    }

    /// Returns the tenant's prefix, such as `tenants/acme/`, if the kind is
    /// [`QuotaExceeded`](ErrorKind::QuotaExceeded).
    pub fn tenant(&self) -> Option<&str> {
        self.failure.tenant_over_quota()
    }

    pub(super) fn new(code: Code, reason: &str, message: impl Into<String>) -> Self {
        Failure::new(code, reason, message.into(), false).into()
    }

    /// Returns an ABORTED error whose metadata names `key`.
    pub(super) fn aborted(reason: &str, key: &str, message: String) -> Self {
        let mut failure = Failure::new(Code::Aborted, reason, message, false);
        failure.metadata.insert("key".to_owned(), key.to_owned());
        failure.into()
    }

    pub(super) fn lock_lost(name: &str) -> Self {
        let message = format!("the lock {name:?} was lost, so another holder may have run");
        Self::aborted("LOCK_LOST", name, message)
    }

    pub(super) fn invalid(reason: &str, message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, reason, message)
    }

    pub(super) fn timed_out(message: impl Into<String>) -> Self {
        Self::new(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message)
    }

    pub(super) fn decode(key: &str, cause: impl fmt::Display) -> Self {
        let message = format!("cannot decode the value of {key:?}: {cause}");
        Self { kind: ErrorKind::Decode, ..Self::invalid("INVALID_VALUE", message) }
    }

    pub(super) fn unexpected(what: &str) -> Self {
        Self::new(Code::Internal, "INTERNAL", format!("the node returned an unexpected {what}"))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let kind = match failure.reported() {
            _ if failure.reason == "OUTCOME_UNKNOWN" => ErrorKind::OutcomeUnknown,
            (_, "VERSION_MISMATCH") => ErrorKind::VersionMismatch,
            (_, "KEY_NOT_FOUND") => ErrorKind::KeyNotFound,
            (_, "FIELD_NOT_FOUND") => ErrorKind::FieldNotFound,
            (_, "LEASE_NOT_FOUND") => ErrorKind::LeaseNotFound,
            (_, "LOCK_LOST") => ErrorKind::LockLost,
            (_, "CLAIM_LOST") => ErrorKind::ClaimLost,
            (_, "FEED_NOT_FOUND") => ErrorKind::FeedNotFound,
            (_, "PATCH_FAILED") => ErrorKind::PatchFailed,
            (_, "CLIENT_CLOSED") => ErrorKind::Closed,
            _ if failure.is_unsupported() => ErrorKind::Unsupported,
            _ if failure.tenant_over_quota().is_some() => ErrorKind::QuotaExceeded,
            (Code::InvalidArgument, _) => ErrorKind::InvalidArgument,
            (Code::ResourceExhausted, _) => ErrorKind::Overloaded,
            (Code::Unavailable, _) => ErrorKind::Unavailable,
            (Code::DeadlineExceeded, _) => ErrorKind::DeadlineExceeded,
            (Code::Unauthenticated, _) => ErrorKind::Unauthenticated,
            (Code::PermissionDenied, _) => ErrorKind::PermissionDenied,
            (Code::DataLoss, _) => ErrorKind::Corruption,
            _ => ErrorKind::Other,
        };
        Self { kind, failure: Arc::new(failure) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failure.fmt(f)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_takes_precedence_over_code() {
        for (code, reason, kind) in [
            (Code::Unavailable, "OUTCOME_UNKNOWN", ErrorKind::OutcomeUnknown),
            (Code::Aborted, "VERSION_MISMATCH", ErrorKind::VersionMismatch),
            (Code::Internal, "INTERNAL", ErrorKind::Other),
            (Code::FailedPrecondition, "FAILED_PRECONDITION", ErrorKind::Other),
            (Code::Unauthenticated, "", ErrorKind::Unauthenticated),
        ] {
            assert_eq!(Error::new(code, reason, "").kind(), kind, "{code:?} {reason}");
        }
    }

    #[test]
    fn transport_error_is_unavailable_unless_it_interrupts_a_write() {
        let endpoint = "node.example:1".parse().expect("a valid endpoint");
        let failure = Failure::of_status(&tonic::Status::aborted(""), &endpoint);
        assert_eq!(Error::from(failure.clone()).kind(), ErrorKind::Unavailable);
        assert_eq!(Error::from(failure.for_write(false)).kind(), ErrorKind::OutcomeUnknown);
    }
}
