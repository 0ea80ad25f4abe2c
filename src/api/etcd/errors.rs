//! Maps errors to etcd's statuses. Clients compare whole messages, so the texts must be exact.
//!
//! The native message is usually more specific, and is kept in the status details as
//! `google.rpc.DebugInfo`. An error that etcd does not have keeps its native form.

use kvstore_core::command::etcd::EtcdError;
use kvstore_core::error::{Cause, Error, Reason};
use kvstore_db::router::EtcdFailure;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::client_certificate::REQUIRED_BY;
use crate::status;

/// The beginning of each of etcd's messages.
const PREFIX: &str = "etcdserver: ";

const TOO_LARGE: (Code, &str) = (Code::InvalidArgument, "request is too large");
const LEASE_NOT_FOUND: (Code, &str) = (Code::NotFound, "requested lease not found");
const PERMISSION_DENIED: (Code, &str) = (Code::PermissionDenied, "permission denied");
const TOO_MANY_REQUESTS: (Code, &str) = (Code::ResourceExhausted, "too many requests");
const NO_SPACE: (Code, &str) = (Code::ResourceExhausted, "mvcc: database space exceeded");

/// The settings that correspond to etcd's limit on the size of a request.
const SIZE_LIMITS: [&str; 4] = [
    "kvstore.limits.request-size",
    "kvstore.limits.value-size",
    "kvstore.limits.batch-size",
    "kvstore.limits.batch-entries",
];

/// Returns the status with one of etcd's texts, which is given without the prefix.
pub(super) fn etcd_status(code: Code, text: &str) -> Status {
    Status::new(code, format!("{PREFIX}{text}"))
}

/// Converts an error of the router or of validation.
#[cold]
pub(super) fn to_status(failure: impl Into<EtcdFailure>) -> Status {
    match failure.into() {
        EtcdFailure::Rejected(error) => of_rejection(error),
        EtcdFailure::Store(error) => translate(status::to_tonic(&error)),
    }
}

fn of_rejection(error: EtcdError) -> Status {
    let (code, text) = match error {
        EtcdError::Compacted => (Code::OutOfRange, "mvcc: required revision has been compacted"),
        EtcdError::FutureRevision => {
            (Code::OutOfRange, "mvcc: required revision is a future revision")
        }
        EtcdError::KeyNotFound => (Code::InvalidArgument, "key not found"),
        EtcdError::LeaseNotFound => LEASE_NOT_FOUND,
        EtcdError::LeaseNotOwned => PERMISSION_DENIED,
        EtcdError::LeaseExists => (Code::FailedPrecondition, "lease already exists"),
        EtcdError::TooManyLeases => TOO_MANY_REQUESTS,
        EtcdError::TooLarge => TOO_LARGE,
        EtcdError::NotInEtcdMode | EtcdError::TtlUnsupported | EtcdError::KeyUnsupported => {
            return Status::failed_precondition(error.to_string());
        }
    };
    etcd_status(code, text)
}

/// Gives a native status etcd's code and text. Any other status is returned unchanged.
pub(super) fn translate(status: Status) -> Status {
    if status.message().starts_with(PREFIX) {
        return status;
    }

    let mut details = status.get_error_details();
    let Some((code, text)) = equivalent(&details) else { return status };
    details.set_debug_info(Vec::new(), status.message());
    Status::with_error_details(code, format!("{PREFIX}{text}"), details)
}

fn equivalent(details: &ErrorDetails) -> Option<(Code, &'static str)> {
    let info = details.error_info()?;
    let is_size_limit = |limit: &String| SIZE_LIMITS.contains(&limit.as_str());

    Some(match Reason::from_name(&info.reason)? {
        Reason::LimitExceeded if info.metadata.get("limit").is_some_and(is_size_limit) => TOO_LARGE,
        Reason::LeaseNotFound => LEASE_NOT_FOUND,
        Reason::NoLeader | Reason::NoQuorum => (Code::Unavailable, "no leader"),
        Reason::OutcomeUnknown | Reason::DeadlineExceeded => {
            (Code::Unavailable, "request timed out")
        }
        Reason::NotServing | Reason::ReadOnly => (Code::Unavailable, "server stopped"),
        Reason::Quota if info.metadata.contains_key("tenant") => NO_SPACE,
        Reason::Overloaded | Reason::Quota => TOO_MANY_REQUESTS,
        Reason::DiskFull => NO_SPACE,
        // etcd has no text for a missing certificate, because it fails the handshake.
        Reason::LoginRequired if info.metadata.contains_key(REQUIRED_BY) => return None,
        Reason::LoginRequired => (Code::InvalidArgument, "user name is empty"),
        Reason::BadCredential => (Code::Unauthenticated, "invalid auth token"),
        Reason::NotAllowed => PERMISSION_DENIED,
        _ => return None,
    })
}

/// Returns the reason of the native error from which `status` was translated, if any.
fn native_reason(status: &Status) -> Option<Reason> {
    Reason::from_name(&status.get_details_error_info()?.reason)
}

/// True if `status` is etcd's "no leader" error.
pub(super) fn is_no_leader(status: &Status) -> bool {
    matches!(native_reason(status), Some(Reason::NoLeader | Reason::NoQuorum))
}

/// Returns the native error under whose reason metrics and logs count `status`.
#[cold]
pub(super) fn for_metrics(status: &Status) -> Error {
    let reason = native_reason(status).unwrap_or(match status.code() {
        Code::NotFound => Reason::LeaseNotFound,
        Code::PermissionDenied => Reason::NotAllowed,
        Code::ResourceExhausted => Reason::Overloaded,
        Code::Unavailable => Reason::NotServing,
        Code::Internal => Reason::Internal,
        _ => Reason::InvalidRequest,
    });

    if status.get_details_error_info().is_some_and(|info| info.metadata.contains_key("tenant")) {
        return Cause::TenantFull.error(status.message());
    }
    Error::new(reason, status.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_errors_get_the_text_of_etcd_and_keep_their_cause() {
        let status = to_status(Error::new(Reason::NoQuorum, "n2 cannot be reached"));

        assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
        let cause = status.get_details_debug_info().expect("the native message");
        assert_eq!(cause.detail, "n2 cannot be reached");
        assert_eq!(for_metrics(&status).reason(), Reason::NoQuorum);
        assert_eq!(translate(status).message(), "etcdserver: no leader");
    }

    #[test]
    fn only_a_full_tenant_is_reported_as_exceeded_space() {
        let rate_limit = Error::new(Reason::Quota, "a limit");
        let full = rate_limit.clone().with("tenant", "a/");

        assert_eq!(to_status(rate_limit).message(), "etcdserver: too many requests");
        assert_eq!(to_status(full).message(), "etcdserver: mvcc: database space exceeded");
    }

    #[test]
    fn limits_that_etcd_lacks_keep_their_message() {
        let message =
            |limit| to_status(Error::limit(limit, "it", 1, 2, "bytes")).message().to_owned();

        assert_eq!(message("kvstore.limits.value-size"), "etcdserver: request is too large");
        assert!(message("kvstore.limits.key-size").ends_with("(kvstore.limits.key-size)"));
    }
}
