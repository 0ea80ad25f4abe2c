//! The result of a migration or a dry run, including what does not carry over.

use std::fmt;

use kvstore_core::command::etcd::Revision;
use kvstore_net::proto::etcd::etcdserverpb::LeaseTimeToLiveResponse;
use serde::Serialize;

use super::protections::Protection;
use crate::output::{count, print_message};

/// What was, or would be, migrated.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    /// The last revision of the source.
    pub(super) revision: Revision,
    pub(super) keys: u64,
    pub(super) leases: u64,
    #[serde(flatten)]
    pub(super) access: Option<AccessCounts>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Omission>,
    pub(super) protections: Vec<Protection>,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct AccessCounts {
    pub(super) users: u64,
    pub(super) roles: u64,
}

/// Something that does not carry over, but does not prevent the migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Omission {
    subject: String,
    /// The cause, and the remedy if there is one.
    reason: String,
}

impl Omission {
    pub(super) fn new(subject: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { subject: subject.into(), reason: reason.into() }
    }

    pub(super) fn of_history(last: Revision, cause: &str) -> Self {
        Self::new(
            format!("the history up to revision {last}"),
            format!("{cause}; watches that resume there are cancelled as compacted"),
        )
    }

    /// Describes the TTL of `lease`, if the cluster cannot represent it.
    pub(super) fn of_lease(lease: &LeaseTimeToLiveResponse) -> Option<Self> {
        let subject = || format!("the TTL of lease {:016x}", lease.id);
        let is_too_long = lease.granted_ttl > u32::MAX.into();
        is_too_long.then(|| Self::new(subject(), "the lease gets the longest TTL, 136 years"))
    }
}

pub(super) fn print_omissions(omitted: &[Omission]) {
    for omission in omitted {
        print_message(&omission.to_string());
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not migrated: {}: {}", self.subject, self.reason)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(AccessCounts { users, roles }) = self.access {
            write!(f, "{}, {}, ", count(users, "user", "users"), count(roles, "role", "roles"))?;
        }

        let keys = count(self.keys, "key", "keys");
        let leases = count(self.leases, "lease", "leases");
        write!(f, "{keys} and {leases} at revision {}", self.revision)
    }
}
