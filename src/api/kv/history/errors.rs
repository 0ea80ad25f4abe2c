//! The errors of history reads and rollbacks.

use kvstore_backup::points::format_time;
use kvstore_core::error::{Error, Reason};
use kvstore_core::types::{Key, Version};

/// The number of versions that an error lists.
const VERSIONS_LISTED: usize = 8;

/// Errors must fit into gRPC trailers, so they have only this much of a key.
const KEY_BYTES_SHOWN: usize = 256;

pub(super) fn no_policy(keys: &str) -> Error {
    let message = format!(
        "no history policy covers {keys}; an administrator can create one with `kvstore history enable`"
    );
    Error::new(Reason::FailedPrecondition, message)
}

/// Reports that a key has the `retained` versions, oldest first, instead of `wanted`.
pub(super) fn missing_version(wanted: Version, retained: &[Version]) -> Error {
    let missing = |existing: &str| {
        let message = format!("the key's history has no version {wanted}; {existing}");
        Error::new(Reason::KeyNotFound, message)
    };
    let Some((oldest, newest)) = retained.first().zip(retained.last()) else {
        return missing("it has no versions at all");
    };

    let count = retained.len();
    let first = retained.partition_point(|it| *it < wanted).saturating_sub(VERSIONS_LISTED / 2);
    let nearest = retained.iter().skip(first.min(count.saturating_sub(VERSIONS_LISTED)));
    let nearest: Vec<_> = nearest.take(VERSIONS_LISTED).map(Version::to_string).collect();
    let nearest = nearest.join(", ");

    let existing = if count <= VERSIONS_LISTED {
        format!("it has only {nearest}")
    } else {
        format!("it has {count} versions from {oldest} to {newest}, and the nearest are {nearest}")
    };
    missing(&existing).with("oldest", oldest).with("newest", newest)
}

pub(super) fn too_early(time_ms: u64, earliest_ms: u64) -> Error {
    let [time, earliest] = [time_ms, earliest_ms].map(format_time);
    let message = format!(
        "the history does not reach back to {time}; the earliest possible time is {earliest}"
    );
    Error::new(Reason::FailedPrecondition, message).with("earliest_ms", earliest_ms)
}

/// Reports that the versions of a key, or of the deleted keys with a prefix, were trimmed or purged.
pub(super) fn unreachable(keys: &str, time_ms: u64) -> Error {
    let shown = &keys[..keys.floor_char_boundary(KEY_BYTES_SHOWN)];
    let message = format!(
        "the history of {shown:?} does not reach back to {}, because versions were trimmed or purged; choose a later time, or other keys",
        format_time(time_ms)
    );
    Error::new(Reason::FailedPrecondition, message).with("key", shown)
}

pub(super) fn unexpected_item() -> Error {
    Error::new(Reason::Internal, "a read of the key history returned an unexpected result")
}

/// Adds the key of the offending step to an error.
pub(super) fn of_key(key: &Key, error: &Error) -> Error {
    let key = key.as_str();
    let shown = &key[..key.floor_char_boundary(KEY_BYTES_SHOWN)];
    error.in_part(format_args!("cannot roll back {shown:?}"), "key", shown)
}
