//! Optimistic concurrency control for the cluster's configuration: users, roles, quotas, history
//! policies and the cluster-wide settings.
//!
//! Clients send the revision that they have read in `If-Match`, or send `If-None-Match: *` to create
//! an entry. gRPC uses the same headers as metadata. The check runs inside the compare-and-set on the
//! meta group's document, so it is atomic with the change.
//!
//! The revision of a user or role is the time of its last change, which every change increases. All
//! other revisions are hashes of the values, so they need no stored state and no cluster version.

use std::sync::{Arc, OnceLock};

use http::HeaderMap;
use kvstore_core::access::{Caller, ChangeRecord, Document};
use kvstore_core::cluster::{ClusterState, TransitionError};
use kvstore_core::error::{Error, Reason, Result};
use xxhash_rust::xxh64::xxh64;

use super::cluster::{UserChangeResult, UserMutation};
use super::member::settings_revision;
use crate::Api;
use crate::rest::conditions::Conditions;

/// Returns the revision of the encoded `values`. It is never 0, which older nodes report.
pub(crate) fn revision_of(values: &[u8]) -> u64 {
    xxh64(values, 0).max(1)
}

/// The preconditions of one request. The default accepts every change.
#[derive(Debug, Clone, Default)]
pub struct Precondition(Option<Arc<ParsedHeaders>>);

#[derive(Debug)]
struct ParsedHeaders {
    conditions: Result<Conditions>,
    /// The error of a failed check, because a failed transition is reported as FAILED_PRECONDITION.
    failure: OnceLock<Error>,
}

impl Precondition {
    /// Reads the headers. A malformed header fails the check.
    pub fn read(headers: &HeaderMap) -> Self {
        let conditions = Conditions::read(headers).transpose();
        Self(
            conditions
                .map(|conditions| Arc::new(ParsedHeaders { conditions, failure: OnceLock::new() })),
        )
    }

    /// Rejects a change of the settings unless the state `before` satisfies the preconditions.
    pub fn check_settings(
        &self,
        before: &ClusterState,
        after: &ClusterState,
    ) -> Result<(), TransitionError> {
        let [before, after] = [before, after].map(|state| Some(settings_revision(state)));
        self.check_change("cluster configuration", before, after)
    }

    /// Rejects a change from the revision `before` to the revision `after` unless `before` satisfies
    /// the preconditions. A change without effect passes, so that the retry of a committed request
    /// succeeds (RFC 9110, section 13.1.1).
    pub(crate) fn check_change(
        &self,
        kind: &str,
        before: Option<u64>,
        after: Option<u64>,
    ) -> Result<(), TransitionError> {
        self.check(kind, before, before == after)
    }

    fn check(
        &self,
        kind: &str,
        revision: Option<u64>,
        is_noop: bool,
    ) -> Result<(), TransitionError> {
        let Some(headers) = &self.0 else { return Ok(()) };
        let error = match &headers.conditions {
            Ok(conditions) if is_noop || conditions.hold_for(revision) => return Ok(()),
            Ok(_) => mismatch(kind, revision),
            Err(malformed) => malformed.clone(),
        };
        Err(TransitionError(headers.failure.get_or_init(|| error).message().to_owned()))
    }

    /// Returns the error of a failed check in place of the transition's `error`.
    pub fn explain(&self, error: Error) -> Error {
        self.0.as_ref().and_then(|headers| headers.failure.get().cloned()).unwrap_or(error)
    }
}

fn mismatch(kind: &str, revision: Option<u64>) -> Error {
    let state =
        revision.map_or_else(|| "does not exist".to_owned(), |at| format!("has revision {at}"));
    let message = format!(
        "the {kind} has changed since it was read, and {state}, so this change was not applied; read it again and repeat the edit"
    );
    Error::new(Reason::VersionMismatch, message)
}

/// The name of an entry in the access document.
#[derive(Clone)]
pub(super) enum EntryName {
    User(String),
    Role(String),
}

impl EntryName {
    fn revision<'a>(&self, document: &'a mut Document) -> Option<&'a mut u64> {
        match self {
            Self::User(name) => Some(&mut document.users.get_mut(name)?.changed.at),
            Self::Role(name) => Some(&mut document.roles.get_mut(name)?.changed.at),
        }
    }

    const fn kind(&self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Role(_) => "role",
        }
    }
}

impl Api {
    /// Like [`Self::change_users`], but only if `entry` satisfies the preconditions in `headers`.
    pub(super) async fn change_entry(
        &self,
        caller: &Caller,
        entry: EntryName,
        headers: &HeaderMap,
        change: impl FnOnce(ChangeRecord) -> UserMutation,
    ) -> Result<UserChangeResult> {
        let (EntryName::User(name) | EntryName::Role(name)) = entry.clone();
        let precondition = Precondition::read(headers);

        let conditional = |record| -> Result<UserMutation> {
            let precondition = precondition.clone();
            let mut change = change(record);

            Ok(Box::new(move |document| {
                let before = entry.revision(document).copied();
                precondition.check(entry.kind(), before, false)?;

                let done = change(document)?;
                // Two changes may fall into one millisecond, and the nodes' clocks may differ.
                if let (Some(before), Some(after)) = (before, entry.revision(document)) {
                    *after = before.saturating_add(1).max(*after);
                }
                Ok(done)
            }))
        };

        let result = self.change_users(caller, &name, conditional).await;
        result.map_err(|error| precondition.explain(error))
    }
}
