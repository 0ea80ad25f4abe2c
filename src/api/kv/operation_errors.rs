//! Converts the state machine's reason for rejecting an operation into an error for the client. The
//! reason is only a code, so the pointer and the lease id come from the request.

use kvstore_core::command::{OperationError, Outcome, Update};
use kvstore_core::error::{Error, Reason};
use kvstore_db::router::rejection_error;
use kvstore_json::{Cause, PatchError, Pointer};

use super::validate::shown_pointer;

/// Returns the error for a failed operation. `update` is that operation, if it is an update.
pub(super) fn operation_error(
    why: OperationError,
    update: Option<&Update>,
    page_bytes: usize,
) -> Error {
    let of_lease = |reason, why: &str| match update {
        Some(Update::PutLeased { lease, .. }) => {
            unchanged(reason, &format!("lease {} {why}", lease.id)).with("lease", lease.id)
        }
        _ => unchanged(reason, &format!("the lease {why}")),
    };

    match why {
        OperationError::NoInteger => unchanged(
            Reason::InvalidValue,
            "cannot add to the value, because it is not a 64-bit JSON integer",
        ),
        OperationError::Overflow => {
            unchanged(Reason::InvalidValue, "the sum does not fit into 64 bits")
        }
        OperationError::TooLarge => {
            let message = format!(
                "the transaction reads more than {page_bytes} bytes (kvstore.limits.page-size)"
            );
            unchanged(Reason::LimitExceeded, &message).with("max", page_bytes)
        }
        OperationError::KeyNotFound => Error::new(Reason::KeyNotFound, "the key does not exist"),
        OperationError::NotJson => {
            unchanged(Reason::InvalidValue, "the key holds raw bytes instead of a JSON document")
        }
        OperationError::LeaseNotFound => {
            of_lease(Reason::LeaseNotFound, "has expired, was revoked or never existed")
        }
        OperationError::LeaseNotOwned => of_lease(
            Reason::NotAllowed,
            "belongs to another user, or has a key that you may not write",
        ),
        OperationError::Mismatch { expected, actual } => {
            rejection_error(Outcome::Mismatch { expected, actual }, None)
        }
        OperationError::Edit(failure) => edit_error(failure, update),
    }
}

/// Explains why nothing can be inserted at `pointer`. The replicated outcome does not distinguish a
/// missing parent from one of the wrong type, and must stay the same in every release.
fn parent_problem(cause: Cause, pointer: &str) -> Option<String> {
    let (parent, name) = pointer.rsplit_once('/').filter(|_| cause == Cause::PathNotFound)?;
    let expected = match name {
        "-" => "an array",
        _ if name.parse::<u64>().is_ok() => "an array of sufficient length",
        _ => "an object",
    };

    if parent.is_empty() {
        return Some(format!("the document is not {expected}"));
    }
    let parent = shown_pointer(parent);
    Some(format!("the parent {parent:?} is missing or is not {expected}; add the parent first"))
}

fn edit_error(failure: PatchError, update: Option<&Update>) -> Error {
    let PatchError { operation, cause } = failure;
    let failed = |reason, what: &str, max: usize| match cause {
        Cause::TooLarge => {
            let setting = "kvstore.limits.value-size";
            unchanged(Reason::LimitExceeded, &format!("{what}: {cause} of {max} bytes ({setting})"))
                .with("limit", setting)
                .with("max", max)
                .with("unit", "bytes")
        }
        Cause::TooDeep | Cause::TooMuchWork => {
            unchanged(Reason::LimitExceeded, &format!("{what}: {cause}"))
        }
        _ => unchanged(reason, &format!("{what}: {cause}")),
    };

    let add_error = |pointer: &Pointer, bytes_max: usize| {
        let problem = parent_problem(cause, pointer.as_str());
        let pointer = shown_pointer(pointer.as_str());
        let what = format!("cannot add to {pointer:?}");
        let error = match problem {
            Some(problem) => unchanged(Reason::FieldNotFound, &format!("{what}: {problem}")),
            None => failed(Reason::InvalidValue, &what, bytes_max),
        };
        error.with("pointer", pointer)
    };

    match update {
        Some(Update::Patch { patch, bytes_max, .. }) => {
            let Some((name, pointer)) = patch.locate(failure) else {
                return failed(Reason::PatchFailed, "the patch failed", *bytes_max);
            };
            let inserts = matches!(name, "add" | "copy" | "move");
            let problem = parent_problem(cause, &pointer).filter(|_| inserts);
            let pointer = shown_pointer(&pointer);
            let what = format!("patch operation {operation} ({name} {pointer:?}) failed");
            let error = match problem {
                Some(problem) => unchanged(Reason::PatchFailed, &format!("{what}: {problem}")),
                None => failed(Reason::PatchFailed, &what, *bytes_max),
            };
            error.with("operation", operation).with("pointer", pointer)
        }
        Some(Update::Add { pointer: Some(pointer), bytes_max, .. }) => {
            add_error(pointer, *bytes_max)
        }
        Some(Update::AddFields { adds, bytes_max, .. }) if usize::from(operation) < adds.len() => {
            add_error(&adds[usize::from(operation)].0, *bytes_max)
        }
        _ => unchanged(Reason::PatchFailed, &failure.to_string()),
    }
}

fn unchanged(reason: Reason, message: &str) -> Error {
    Error::new(reason, format!("{message}; nothing was changed"))
}
