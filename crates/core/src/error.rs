//! Failures of requests. Each case that a caller can tell apart has a [`Reason`], which has a
//! consequence ([`Kind`]).
//!
//! Only `api/` turns the kind into the codes of gRPC and HTTP. Reasons are part of the public API:
//! they are never renamed.

use std::fmt;
use std::time::Duration;

use crate::{storage, wal};

/// The result of every layer above the engines.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The consequence of a failure for the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Fix the request. Repeating it cannot help.
    Invalid,
    /// The key is not there.
    NotFound,
    /// `if_version` did not hold. Read again, then decide.
    Mismatch,
    /// Certainly not applied: the node reached a limit. Slow down.
    Overloaded,
    /// Certainly not applied: no node can serve it at the moment. Try again, here or elsewhere.
    Unavailable,
    /// May or may not have been applied. Repeat only with the same request id.
    Unknown,
    /// A read did not end in time.
    Deadline,
    /// The request is valid, but the state of the system does not allow it.
    Precondition,
    /// The caller may not send the request.
    Forbidden,
    /// The caller has to show who it is.
    Unauthenticated,
    /// There is no such path or method.
    Unimplemented,
    /// Data on this node is damaged. Another replica can answer.
    Corruption,
    /// A defect of this program.
    Internal,
}

/// The reason of a failure. Clients see it as `as_str`.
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
    /// A page token that this query did not give out.
    InvalidPageToken,
    /// A watch token of another cluster, of other keys, or of no watch.
    InvalidToken,
    /// The changes behind a watch token are not kept any more.
    TokenExpired,
    /// The moment of a snapshot has ended on the nodes.
    SnapshotGone,
    /// A request id that is empty, too long, or was used for another kind of write.
    InvalidRequestId,
    /// A consistency that does not exist or is not switched on.
    InvalidConsistency,
    /// A required version that is malformed.
    InvalidVersion,
    /// A field or parameter that does not exist.
    UnknownField,
    /// Something else is malformed.
    InvalidRequest,
    /// A limit on size or number is exceeded.
    LimitExceeded,
    /// `if_version` does not match.
    VersionMismatch,
    /// Too much is in flight.
    Overloaded,
    /// The disk is full, or no more files can be opened. The message tells which.
    DiskFull,
    /// The node is starting or stopping.
    NotServing,
    /// The node refuses writes after a failed disk.
    ReadOnly,
    /// The shard has no leader at the moment.
    NoLeader,
    /// The shard's leader cannot reach a quorum at the moment.
    NoQuorum,
    /// The write may or may not have been applied.
    OutcomeUnknown,
    /// A read did not end in time.
    DeadlineExceeded,
    /// The state of the node or cluster does not allow it.
    FailedPrecondition,
    /// There is no such path.
    UnknownPath,
    /// The path does not take this method.
    MethodNotAllowed,
    /// A browser sent the request for a page of another site.
    CrossOrigin,
    /// The call needs a credential.
    LoginRequired,
    /// The credential is unknown, was revoked or has ended.
    BadCredential,
    /// The user does not have the right.
    NotAllowed,
    /// The user has reached a limit of its own.
    Quota,
    /// Stored data is damaged.
    Corruption,
    /// A defect of this program.
    Internal,
}

impl Reason {
    /// All reasons, in order.
    #[doc(hidden)]
    pub const ALL: [Self; 36] = [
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
        }
    }

    /// Describes the reason for the error reference.
    #[doc(hidden)]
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
                "A watch token is malformed, or belongs to another cluster or to other keys."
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
            Self::Quota => "The user has reached a rate or concurrency limit.",
            Self::Corruption => "Stored data on this node is corrupt.",
            Self::Internal => "An unexpected error occurred, such as a failed disk read or a bug.",
        }
    }

    /// Says whether and how a client should retry, for the error reference.
    #[doc(hidden)]
    pub const fn retry_advice(self) -> &'static str {
        match (self, self.kind()) {
            (Self::TokenExpired, _) => "Read the current state again, and watch from there.",
            (Self::SnapshotGone, _) => "Start the range again from its first page.",
            (Self::DiskFull, _) => "Not applied. Retry after space has been freed.",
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

    /// Returns the consequence for the caller.
    pub const fn kind(self) -> Kind {
        match self {
            Self::KeyNotFound | Self::UnknownPath => Kind::NotFound,
            Self::InvalidKey
            | Self::InvalidJson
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
            Self::VersionMismatch => Kind::Mismatch,
            Self::Overloaded | Self::DiskFull | Self::Quota => Kind::Overloaded,
            Self::NotServing | Self::ReadOnly | Self::NoLeader | Self::NoQuorum => {
                Kind::Unavailable
            }
            Self::OutcomeUnknown => Kind::Unknown,
            Self::DeadlineExceeded => Kind::Deadline,
            Self::FailedPrecondition | Self::TokenExpired | Self::SnapshotGone => {
                Kind::Precondition
            }
            Self::MethodNotAllowed => Kind::Unimplemented,
            Self::CrossOrigin | Self::NotAllowed => Kind::Forbidden,
            Self::LoginRequired | Self::BadCredential => Kind::Unauthenticated,
            Self::Corruption => Kind::Corruption,
            Self::Internal => Kind::Internal,
        }
    }
}

/// A failed request: reason, a sentence for people, facts for programs.
#[derive(Clone)]
pub struct Error(Box<Inner>);

#[derive(Clone)]
struct Inner {
    reason: Reason,
    message: String,
    metadata: Vec<(&'static str, String)>,
    retry_after: Option<Duration>,
    /// Goes to no caller.
    why: Option<&'static str>,
}

impl Error {
    /// Creates a failure for `reason`. `message` names the thing and the allowed values, in lower
    /// case without a full stop.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        let (message, metadata) = (message.into(), Vec::new());
        Self(Box::new(Inner { reason, message, metadata, retry_after: None, why: None }))
    }

    /// Creates the failure for `what`, which exceeds `max`.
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

    /// Creates the failure for a full queue or limit of this node. The request was certainly not
    /// applied.
    pub fn overloaded(message: impl Into<String>, retry_after: Duration) -> Self {
        let mut error = Self::new(Reason::Overloaded, message);
        error.0.retry_after = Some(retry_after);
        error
    }

    /// Creates the failure for a limit of the user. The request was certainly not applied.
    pub fn quota(message: impl Into<String>, retry_after: Duration) -> Self {
        let mut error = Self::new(Reason::Quota, message);
        error.0.retry_after = Some(retry_after);
        error
    }

    /// Adds a fact for programs.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.0.metadata.push((name, value.to_string()));
        self
    }

    /// Adds the cause, for the log of this node. The caller does not learn it.
    #[must_use]
    pub fn because(mut self, why: &'static str) -> Self {
        self.0.why = Some(why);
        self
    }

    /// Returns the cause that only the log of this node may have.
    pub const fn why(&self) -> Option<&'static str> {
        self.0.why
    }

    /// Returns the reason.
    pub const fn reason(&self) -> Reason {
        self.0.reason
    }

    /// Returns the consequence for the caller.
    pub const fn kind(&self) -> Kind {
        self.0.reason.kind()
    }

    /// Returns the sentence for people.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the facts for programs.
    pub fn metadata(&self) -> &[(&'static str, String)] {
        &self.0.metadata
    }

    /// Returns the time after which another try makes sense, if that is known.
    pub const fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// Converts the error of a failed **write** that may have been applied all the same.
    pub fn from_failed_write(error: &storage::Error) -> Self {
        // The engine cannot tell how much of the write reached the disk.
        Self::new(
            Reason::OutcomeUnknown,
            format!(
                "the write may or may not survive a restart, this node takes no more writes: {error}"
            ),
        )
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        use storage::Error as E;
        let reason = match &error {
            // File and offset are for operators (admin calls, the log), not for the public: see
            // `api/`.
            E::Corruption { .. } => Reason::Corruption,
            // The node ran out of space or of files. Either way the write was not applied, and may
            // succeed later.
            E::DiskFull { .. } | E::NoHandles { .. } => Reason::DiskFull,
            E::Poisoned { .. } => Reason::ReadOnly,
            E::Invalid(_) | E::Io { .. } | E::Locked { .. } => Reason::Internal,
        };
        Self::new(reason, error.to_string())
    }
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Self {
        storage::Error::from(error).into()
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
    fn every_reason_is_known_by_its_name() {
        for (position, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, position, "{reason:?} stands where it is declared");
            assert_eq!(Reason::from_name(reason.as_str()), Some(reason));
        }
        assert_eq!(Reason::Internal as usize + 1, Reason::ALL.len(), "the last one");
        assert_eq!(Reason::from_name("NO_SUCH_REASON"), None);
    }
}
