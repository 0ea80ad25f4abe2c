//! Request errors. Each case that clients can distinguish has a [`Reason`], and each reason belongs
//! to a [`Kind`] that determines how the client should react.
//!
//! Only `api/` maps kinds to gRPC and HTTP status codes. Reasons are part of the public API and are
//! never renamed. A case that only the server must distinguish has a [`Cause`].

mod cause;

use std::fmt;
use std::time::Duration;

use kvstore_storage::{engine, wal};

pub use self::cause::Cause;

/// The result type used by every layer above the storage engines.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The category of an error, which determines how the client should react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The request is invalid, so retrying cannot help.
    Invalid,
    /// The key does not exist.
    NotFound,
    /// The key's version does not match `if_version`. The client should read the key again before
    /// it decides whether to retry.
    Mismatch,
    /// Definitely not applied, because the node reached a limit. Back off.
    Overloaded,
    /// Definitely not applied, because no node can currently serve the request. Retry on any node.
    Unavailable,
    /// The write may or may not have been applied. Retry only with the same request id.
    Unknown,
    /// A read timed out.
    Deadline,
    /// The request is valid, but the state of the system does not allow it.
    Precondition,
    /// The client is not authorized.
    Forbidden,
    /// The client must authenticate.
    Unauthenticated,
    /// There is no such path or method.
    Unimplemented,
    /// Data on this node is corrupt. Another replica can serve the request.
    Corruption,
    /// An internal error, such as a bug.
    Internal,
}

/// The specific reason for an error. Clients receive the name that `as_str` returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The key does not exist or has expired.
    KeyNotFound,
    /// A key is empty or not UTF-8.
    InvalidKey,
    /// A value is not JSON text.
    InvalidJson,
    /// No value was given.
    InvalidValue,
    /// A ttl is below one second or not a whole number.
    InvalidTtl,
    /// A range ends before it begins.
    InvalidRange,
    /// A page limit of zero.
    InvalidLimit,
    /// A page token that was not issued for this query.
    InvalidPageToken,
    /// A watch token that is malformed, or belongs to a watch of other keys.
    InvalidToken,
    /// The changes after a watch token are no longer retained.
    TokenExpired,
    /// The snapshot has expired or was lost.
    SnapshotGone,
    /// A request id that is empty, too long, or was used for another kind of write.
    InvalidRequestId,
    /// A consistency level that is unknown or not enabled.
    InvalidConsistency,
    /// A required version that is malformed.
    InvalidVersion,
    /// A field or parameter that does not exist.
    UnknownField,
    /// The request is malformed in a way that no other reason covers.
    InvalidRequest,
    /// A limit on size or number is exceeded.
    LimitExceeded,
    /// `if_version` does not match.
    VersionMismatch,
    /// Too many requests or bytes are in flight.
    Overloaded,
    /// The disk is full, or no more files can be opened. The message says which.
    DiskFull,
    /// The node is starting or stopping.
    NotServing,
    /// The node rejects writes after a disk failure.
    ReadOnly,
    /// The shard has no leader at the moment.
    NoLeader,
    /// The shard's leader cannot reach a quorum at the moment.
    NoQuorum,
    /// The write may or may not have been applied.
    OutcomeUnknown,
    /// A read timed out.
    DeadlineExceeded,
    /// The current state of the node or cluster does not allow the request.
    FailedPrecondition,
    /// There is no such path.
    UnknownPath,
    /// The path does not support this method.
    MethodNotAllowed,
    /// A browser sent the request on behalf of a web page from another origin.
    CrossOrigin,
    /// The call needs a credential.
    LoginRequired,
    /// The credential is unknown, revoked or expired.
    BadCredential,
    /// The user lacks the required permission.
    NotAllowed,
    /// The user has reached a rate or concurrency limit.
    Quota,
    /// Stored data is corrupt.
    Corruption,
    /// An internal error, such as a bug.
    Internal,
    /// The lease has expired, was revoked or never existed.
    LeaseNotFound,
    /// The document has no part at the JSON Pointer.
    FieldNotFound,
    /// A JSON Pointer is malformed.
    InvalidPointer,
    /// A patch is malformed.
    InvalidPatch,
    /// A patch does not apply to the stored document.
    PatchFailed,
    /// A worker no longer has its job, or a consumer its feed.
    ClaimLost,
    /// The feed does not exist.
    FeedNotFound,
}

impl Reason {
    /// All reasons, in order.
    pub const ALL: [Self; 43] = [
        Self::KeyNotFound,
        Self::InvalidKey,
        Self::InvalidJson,
        Self::InvalidValue,
        Self::InvalidTtl,
        Self::InvalidRange,
        Self::InvalidLimit,
        Self::InvalidPageToken,
        Self::InvalidToken,
        Self::TokenExpired,
        Self::SnapshotGone,
        Self::InvalidRequestId,
        Self::InvalidConsistency,
        Self::InvalidVersion,
        Self::UnknownField,
        Self::InvalidRequest,
        Self::LimitExceeded,
        Self::VersionMismatch,
        Self::Overloaded,
        Self::DiskFull,
        Self::NotServing,
        Self::ReadOnly,
        Self::NoLeader,
        Self::NoQuorum,
        Self::OutcomeUnknown,
        Self::DeadlineExceeded,
        Self::FailedPrecondition,
        Self::UnknownPath,
        Self::MethodNotAllowed,
        Self::CrossOrigin,
        Self::LoginRequired,
        Self::BadCredential,
        Self::NotAllowed,
        Self::Quota,
        Self::Corruption,
        Self::Internal,
        Self::LeaseNotFound,
        Self::FieldNotFound,
        Self::InvalidPointer,
        Self::InvalidPatch,
        Self::PatchFailed,
        Self::ClaimLost,
        Self::FeedNotFound,
    ];

    /// Returns the stable name, as in `ErrorInfo.reason`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::KeyNotFound => "KEY_NOT_FOUND",
            Self::InvalidKey => "INVALID_KEY",
            Self::InvalidJson => "INVALID_JSON",
            Self::InvalidValue => "INVALID_VALUE",
            Self::InvalidTtl => "INVALID_TTL",
            Self::InvalidRange => "INVALID_RANGE",
            Self::InvalidLimit => "INVALID_LIMIT",
            Self::InvalidPageToken => "INVALID_PAGE_TOKEN",
            Self::InvalidToken => "INVALID_TOKEN",
            Self::TokenExpired => "TOKEN_EXPIRED",
            Self::SnapshotGone => "SNAPSHOT_GONE",
            Self::InvalidRequestId => "INVALID_REQUEST_ID",
            Self::InvalidConsistency => "INVALID_CONSISTENCY",
            Self::InvalidVersion => "INVALID_VERSION",
            Self::UnknownField => "UNKNOWN_FIELD",
            Self::InvalidRequest => "INVALID_REQUEST",
            Self::LimitExceeded => "LIMIT_EXCEEDED",
            Self::VersionMismatch => "VERSION_MISMATCH",
            Self::Overloaded => "OVERLOADED",
            Self::DiskFull => "DISK_FULL",
            Self::NotServing => "NOT_SERVING",
            Self::ReadOnly => "READ_ONLY",
            Self::NoLeader => "NO_LEADER",
            Self::NoQuorum => "NO_QUORUM",
            Self::OutcomeUnknown => "OUTCOME_UNKNOWN",
            Self::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Self::FailedPrecondition => "FAILED_PRECONDITION",
            Self::UnknownPath => "UNKNOWN_PATH",
            Self::MethodNotAllowed => "METHOD_NOT_ALLOWED",
            Self::CrossOrigin => "CROSS_ORIGIN",
            Self::LoginRequired => "LOGIN_REQUIRED",
            Self::BadCredential => "BAD_CREDENTIAL",
            Self::NotAllowed => "NOT_ALLOWED",
            Self::Quota => "QUOTA",
            Self::Corruption => "CORRUPTION",
            Self::Internal => "INTERNAL",
            Self::LeaseNotFound => "LEASE_NOT_FOUND",
            Self::FieldNotFound => "FIELD_NOT_FOUND",
            Self::InvalidPointer => "INVALID_POINTER",
            Self::InvalidPatch => "INVALID_PATCH",
            Self::PatchFailed => "PATCH_FAILED",
            Self::ClaimLost => "CLAIM_LOST",
            Self::FeedNotFound => "FEED_NOT_FOUND",
        }
    }

    /// Returns the description of this reason in the generated error documentation.
    pub const fn description(self) -> &'static str {
        match self {
            Self::KeyNotFound => "The key does not exist or has expired.",
            Self::InvalidKey => "A key is empty or is not valid UTF-8.",
            Self::InvalidJson => "A value is not valid JSON.",
            Self::InvalidValue => "A value is missing or has the wrong form.",
            Self::InvalidTtl => "A ttl is below one second or is not a whole number.",
            Self::InvalidRange => {
                "The bounds of a range are invalid, for example because it ends before it starts."
            }
            Self::InvalidLimit => "A page limit is zero.",
            Self::InvalidPageToken => "A page token was not issued for this query.",
            Self::InvalidToken => {
                "A watch token, a feed's token or a job's claim is malformed, or belongs to other keys."
            }
            Self::TokenExpired => "The changes after a watch token are no longer retained.",
            Self::SnapshotGone => "The snapshot of a page token has expired or was lost.",
            Self::InvalidRequestId => {
                "A request id is empty or too long, or was already used for a different write."
            }
            Self::InvalidConsistency => "The consistency level is unknown or is not enabled.",
            Self::InvalidVersion => "A version in a condition is malformed.",
            Self::UnknownField => "The request has an unknown field or parameter.",
            Self::InvalidRequest => "The request is malformed in some other way.",
            Self::LimitExceeded => "A size or count exceeds a limit. The error names the limit.",
            Self::VersionMismatch => {
                "The key does not have the version that `if_version` requires."
            }
            Self::Overloaded => "The node has too much work in flight.",
            Self::DiskFull => "The disk is full, or the node cannot open more files.",
            Self::NotServing => "The node is starting or stopping.",
            Self::ReadOnly => "The node rejects writes after a disk failure.",
            Self::NoLeader => "The shard currently has no reachable leader.",
            Self::NoQuorum => "The shard's leader cannot reach a quorum.",
            Self::OutcomeUnknown => "The write may or may not have been applied.",
            Self::DeadlineExceeded => "A read did not finish before its deadline.",
            Self::FailedPrecondition => {
                "The state of the node or cluster does not allow the request."
            }
            Self::UnknownPath => "The HTTP path does not exist.",
            Self::MethodNotAllowed => "The HTTP path does not support this method.",
            Self::CrossOrigin => {
                "A browser sent the request for an origin or host that is not allowed."
            }
            Self::LoginRequired => "The request needs a credential.",
            Self::BadCredential => "The credential is unknown, revoked or expired.",
            Self::NotAllowed => "The user lacks the required permission.",
            Self::Quota => {
                "The user has reached a rate or concurrency limit, or a tenant has reached its quota."
            }
            Self::Corruption => "Stored data on this node is corrupt.",
            Self::Internal => "An unexpected error occurred, such as a failed disk read or a bug.",
            Self::LeaseNotFound => "The lease has expired, was revoked or never existed.",
            Self::FieldNotFound => "The document has no part at the JSON Pointer.",
            Self::InvalidPointer => "A JSON Pointer is malformed.",
            Self::InvalidPatch => "A patch is malformed.",
            Self::PatchFailed => "A patch does not apply to the stored document.",
            Self::ClaimLost => "A worker no longer has its job, or a consumer its feed.",
            Self::FeedNotFound => "The feed does not exist.",
        }
    }

    /// Returns advice on whether and how a client should retry, for the generated error
    /// documentation.
    pub const fn retry_advice(self) -> &'static str {
        match (self, self.kind()) {
            (Self::TokenExpired, _) => "Read the current state again, and watch from there.",
            (Self::SnapshotGone, _) => "Start the range again from its first page.",
            (Self::DiskFull, _) => "Not applied. Retry after space has been freed.",
            (Self::Quota, _) => {
                "Not applied. If the error names a tenant, delete data or raise the quota. Otherwise retry with backoff."
            }
            (Self::LeaseNotFound, _) => "Not applied. Grant a new lease.",
            (Self::ClaimLost, _) => {
                "Not applied. Claim another job, or read the feed with a new lease."
            }
            (Self::KeyNotFound, _) => "Do not retry, unless you are waiting for the key.",
            (_, Kind::Invalid | Kind::NotFound | Kind::Unimplemented) => {
                "Do not retry. Fix the request."
            }
            (_, Kind::Mismatch) => "Not applied. Read the key again, then decide.",
            (_, Kind::Overloaded) => "Not applied. Retry with backoff.",
            (_, Kind::Unavailable) => {
                "Not applied. Retry with backoff, preferably on another node."
            }
            (_, Kind::Unknown) => "Retry only with the same request id, within 10 minutes.",
            (_, Kind::Deadline) => "Safe to retry, possibly with a longer deadline.",
            (_, Kind::Precondition) => "Retry only after the cause in the message is fixed.",
            (_, Kind::Forbidden) => "Do not retry until an administrator has granted access.",
            (_, Kind::Unauthenticated) => "Retry with a valid credential.",
            (_, Kind::Corruption) => "Retry on another node.",
            (_, Kind::Internal) => {
                "Retry a read on another node. Treat a write's outcome as unknown."
            }
        }
    }

    /// Returns the reason with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == name)
    }

    /// Returns the category of this reason.
    pub const fn kind(self) -> Kind {
        match self {
            Self::KeyNotFound
            | Self::UnknownPath
            | Self::LeaseNotFound
            | Self::FieldNotFound
            | Self::FeedNotFound => Kind::NotFound,
            Self::InvalidKey
            | Self::InvalidJson
            | Self::InvalidPointer
            | Self::InvalidPatch
            | Self::InvalidValue
            | Self::InvalidTtl
            | Self::InvalidRange
            | Self::InvalidLimit
            | Self::InvalidPageToken
            | Self::InvalidToken
            | Self::InvalidRequestId
            | Self::InvalidConsistency
            | Self::InvalidVersion
            | Self::UnknownField
            | Self::InvalidRequest
            | Self::LimitExceeded => Kind::Invalid,
            Self::VersionMismatch | Self::ClaimLost => Kind::Mismatch,
            Self::Overloaded | Self::DiskFull | Self::Quota => Kind::Overloaded,
            Self::NotServing | Self::ReadOnly | Self::NoLeader | Self::NoQuorum => {
                Kind::Unavailable
            }
            Self::OutcomeUnknown => Kind::Unknown,
            Self::DeadlineExceeded => Kind::Deadline,
            Self::FailedPrecondition
            | Self::TokenExpired
            | Self::SnapshotGone
            | Self::PatchFailed => Kind::Precondition,
            Self::MethodNotAllowed => Kind::Unimplemented,
            Self::CrossOrigin | Self::NotAllowed => Kind::Forbidden,
            Self::LoginRequired | Self::BadCredential => Kind::Unauthenticated,
            Self::Corruption => Kind::Corruption,
            Self::Internal => Kind::Internal,
        }
    }
}

/// A request error: a reason, a human-readable message and machine-readable metadata.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    reason: Reason,
    cause: Option<Cause>,
    message: String,
    metadata: Vec<(&'static str, String)>,
    retry_after: Option<Duration>,
    /// An explanation that is logged but never sent to the client.
    why: Option<&'static str>,
    /// The usage of a full tenant, which is sent only to clients that may read the tenant's keys.
    tenant_usage: Option<(u64, u64)>,
}

impl Error {
    /// Creates an error. `message` should state what failed and the allowed values, in lower case
    /// and without a final period.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        let (message, metadata) = (message.into(), Vec::new());
        Self(Box::new(Inner {
            reason,
            cause: None,
            message,
            metadata,
            retry_after: None,
            why: None,
            tenant_usage: None,
        }))
    }

    /// Creates a LIMIT_EXCEEDED error. `what` names the item that is too large, `got` is its actual
    /// size, and `max` is the allowed size.
    pub fn limit(
        limit: &'static str,
        what: &str,
        max: usize,
        got: impl fmt::Display,
        unit: &'static str,
    ) -> Self {
        Self::new(
            Reason::LimitExceeded,
            format!("{what} is {got} {unit}; at most {max} {unit} are allowed ({limit})"),
        )
        .with("limit", limit)
        .with("max", max)
        .with("got", got)
        .with("unit", unit)
    }

    /// Creates the error for a full queue or another limit of this node. The request was definitely
    /// not applied.
    pub fn overloaded(message: impl Into<String>, retry_after: Duration) -> Self {
        let mut error = Self::new(Reason::Overloaded, message);
        error.0.retry_after = Some(retry_after);
        error
    }

    /// Creates the error for a per-user limit. The request was definitely not applied.
    pub fn quota(message: impl Into<String>, retry_after: Duration) -> Self {
        let mut error = Self::new(Reason::Quota, message);
        error.0.retry_after = Some(retry_after);
        error
    }

    /// Adds a metadata entry.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.0.metadata.push((name, value.to_string()));
        self
    }

    /// Attaches an explanation, which is logged but not sent to the client.
    #[must_use]
    pub fn because(mut self, why: &'static str) -> Self {
        self.0.why = Some(why);
        self
    }

    /// Returns the explanation, which may only appear in this node's log.
    pub const fn why(&self) -> Option<&'static str> {
        self.0.why
    }

    /// Returns the reason.
    pub const fn reason(&self) -> Reason {
        self.0.reason
    }

    /// Returns the category of the error.
    pub const fn kind(&self) -> Kind {
        self.0.reason.kind()
    }

    /// Returns the human-readable message.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the machine-readable metadata.
    pub fn metadata(&self) -> &[(&'static str, String)] {
        &self.0.metadata
    }

    /// Returns the suggested retry delay, if there is one.
    pub const fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }
}

impl From<engine::Error> for Error {
    fn from(error: engine::Error) -> Self {
        use engine::Error as E;
        let reason = match &error {
            // The file and offset are meant for operators (admin calls and the log). `api/` hides
            // them from other clients.
            E::Corruption { .. } => Reason::Corruption,
            // The node ran out of disk space or file descriptors. Either way the write was not
            // applied, and may succeed later.
            E::DiskFull { .. } | E::NoHandles { .. } => Reason::DiskFull,
            E::Poisoned { .. } => Reason::ReadOnly,
            E::Invalid(_) | E::Io { .. } | E::Locked { .. } => Reason::Internal,
        };
        Self::new(reason, error.to_string())
    }
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Self {
        engine::Error::from(error).into()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.0.reason.as_str(), self.0.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} {:?}", self.0.metadata)
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_round_trips_through_its_name() {
        for (position, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, position, "{reason:?} stands where it is declared");
            assert_eq!(Reason::from_name(reason.as_str()), Some(reason));
        }
        assert_eq!(Reason::FeedNotFound as usize + 1, Reason::ALL.len(), "the last one");
        assert_eq!(Reason::from_name("NO_SUCH_REASON"), None);
    }
}
