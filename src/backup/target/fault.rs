//! Classifies the failures of a backup target that are not corruption.
//!
//! The distinction decides what happens to a backup: a corrupt file is replaced or deleted, whereas
//! an outage says nothing about any file. `object_store` exposes neither the status nor the body of
//! a response, so both are taken from its error text, which the tests against mock servers cover.

use kvstore_core::error::{Error, Reason};

/// The name of the error metadata that holds a [`Fault`].
const METADATA: &str = "target_fault";

/// The error codes of S3 and Azure for an object that must be restored before it can be read.
/// Every storage class of Google Cloud Storage is readable.
const ARCHIVED: [&str; 3] =
    ["<Code>InvalidObjectState<", "<Code>BlobArchived<", "<Code>BlobBeingRehydrated<"];

/// The errors of Google Cloud Storage and Azure for an object under a retention policy or a hold.
/// An Azure batch delete has only the reason phrase. S3 adds a version instead of failing.
const LOCKED: [&str; 4] = [
    "<Code>RetentionPolicyNotMet<",
    "<Code>ObjectUnderActiveHold<",
    "<Code>BlobImmutableDueTo",
    "blob is immutable",
];

/// Why an operation on a target failed, although no file is known to be corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The object store still failed after all retries.
    Outage,
    /// The file is in an archive storage class.
    Archived,
    /// The file cannot be overwritten or deleted yet.
    Locked,
    /// The object store responded with status 400.
    BadRequest,
    /// The file has a valid checksum, but a format that this release cannot read.
    Unsupported,
}

impl Fault {
    /// Classifies a failed request. Returns `None` for other rejections, such as a missing permission.
    pub(super) fn of_request(error: &object_store::Error) -> Option<Self> {
        let text = error.to_string();
        if ARCHIVED.iter().any(|code| text.contains(code)) {
            return Some(Self::Archived);
        }
        if LOCKED.iter().any(|code| text.contains(code)) {
            return Some(Self::Locked);
        }

        let status =
            text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
        match status {
            Some(400_u16) => Some(Self::BadRequest),
            None | Some(408 | 429 | 500..) => Some(Self::Outage),
            Some(_) => None,
        }
    }

    /// Returns an error that [`Self::caused`] recognizes.
    pub(crate) fn error(self, message: String) -> Error {
        Error::new(Reason::FailedPrecondition, message).with(METADATA, self.name())
    }

    /// True if `error` reports this fault.
    pub(crate) fn caused(self, error: &Error) -> bool {
        error.metadata().iter().any(|(key, value)| *key == METADATA && value == self.name())
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Outage => "outage",
            Self::Archived => "archived",
            Self::Locked => "locked",
            Self::BadRequest => "bad_request",
            Self::Unsupported => "unsupported",
        }
    }
}
