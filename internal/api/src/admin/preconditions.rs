//! Optimistic concurrency control for users and roles.
//!
//! An entry's revision is the time of its last change, which every change increases. Clients send
//! the revision in `If-Match`, or send `If-None-Match: *` to create an entry. gRPC uses the same
//! headers as metadata.

use std::sync::{Arc, OnceLock};

use http::HeaderMap;

use super::cluster::{UserChangeResult, UserMutation};
use crate::Api;
use crate::access::{Caller, ChangeRecord, Document};
use crate::cluster::TransitionError;
use crate::error::{Error, Reason, Result};
use crate::rest::conditions::Conditions;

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

    fn mismatch(&self, revision: Option<u64>) -> Error {
        let kind = match self {
            Self::User(_) => "user",
            Self::Role(_) => "role",
        };
        let state =
            revision.map_or_else(|| "does not exist".to_owned(), |at| format!("has revision {at}"));
        let message = format!(
            "the {kind} {state}, which does not satisfy the precondition; read the {kind} again and repeat the edit"
        );
        Error::new(Reason::VersionMismatch, message)
    }
}

impl Api {
    /// Like [`Self::change_users`], but only if `entry` satisfies the preconditions in `headers`.
    /// The check is part of the compare-and-set on the access document, so it is atomic.
    pub(super) async fn change_entry(
        &self,
        caller: &Caller,
        entry: EntryName,
        headers: &HeaderMap,
        change: impl FnOnce(ChangeRecord) -> UserMutation,
    ) -> Result<UserChangeResult> {
        let (EntryName::User(name) | EntryName::Role(name)) = entry.clone();
        // Keeps the error's reason, because a failed mutation is reported as FAILED_PRECONDITION.
        let mismatch = Arc::new(OnceLock::<Error>::new());

        let conditional = |record| -> Result<UserMutation> {
            let conditions = Conditions::read(headers)?.unwrap_or_default();
            let mismatch = Arc::clone(&mismatch);
            let mut change = change(record);

            Ok(Box::new(move |document| {
                let before = entry.revision(document).copied();
                if !conditions.hold_for(before) {
                    let error = mismatch.get_or_init(|| entry.mismatch(before));
                    return Err(TransitionError(error.message().to_owned()));
                }

                let done = change(document)?;
                // Two changes may fall into one millisecond, and the nodes' clocks may differ.
                if let (Some(before), Some(after)) = (before, entry.revision(document)) {
                    *after = before.saturating_add(1).max(*after);
                }
                Ok(done)
            }))
        };

        let result = self.change_users(caller, &name, conditional).await;
        result.map_err(|error| mismatch.get().cloned().unwrap_or(error))
    }
}
