//! Multi-version storage for a shard in etcd mode. `docs/internals/etcd.md` explains the design.
//!
//! A revision is a change in the change log. Each write updates the document, adds an entry to the
//! revision index (`index.rs`), and logs an event with the new and the previous row. `keyspace.rs`
//! combines the three to read any retained revision, and `history.rs` trims them.

mod detached;
mod history;
mod index;
mod key_history;
mod keyspace;
mod read;
pub mod replay;
mod scan;
mod superseded;
#[cfg(test)]
pub(crate) mod tests;
mod txn;

use std::collections::BTreeSet;

use kvstore_core::command::etcd::{
    EtcdCommand, EtcdError, EtcdOutcome, EtcdResponse, EtcdTxn, Record, RecordMeta, Revision,
    is_etcd_key,
};
use kvstore_core::command::{
    Change, EntryRules, LeaseBacklog, LeaseError, LeaseOutcome, LeaseRef, LeaseUser, Operation,
    Outcome, QuotaViolation, Txn, Update,
};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId, Value, Version};

use self::detached::Detacher;
pub use self::detached::read_detached;
pub(crate) use self::history::raise_revision;
use self::index::index_key;
pub use self::key_history::KeyHistoryQuery;
use self::keyspace::{Keyspace, RecentWrites};
pub use self::read::PAGE_BYTES;
pub(crate) use self::read::read_etcd;
use self::txn::Evaluation;
use super::change_log::ROW_BYTES_MAX;
use super::documents::DocumentWrite;
use super::events::put_revised;
pub use super::events::{EtcdEvent, decode_revision};
use super::memory::KEY_OVERHEAD_BYTES;
use super::record::{StoredDocument, revised_header};
use super::{CommandBatch, Removal, malformed};

/// The response to a command, or the reason why it changed nothing.
type Verdict<T = EtcdResponse> = Result<T, EtcdError>;

/// The state of etcd mode in a batch under construction.
#[derive(Default)]
pub(super) struct RevisionWriter {
    recent: RecentWrites,
    pub(super) detacher: Detacher,
    /// The member rows that the batch has added, which a scan of the engine would miss.
    pub(super) attached: BTreeSet<(LeaseId, Key)>,
    /// True while the keys of an ended lease are removed. That must not fail, and has its own limit.
    pub(super) is_releasing: bool,
    /// True if a command's events exceed [`ROW_BYTES_MAX`], so that the batch must be discarded.
    pub(super) is_oversized: bool,
    /// True if the batch has discarded or copied documents, which `recent` does not reflect.
    pub(super) has_copied: bool,
}

impl RevisionWriter {
    /// True if the batch's last revision of `key` is a delete.
    pub(super) fn has_deleted(&self, key: &Key) -> bool {
        self.recent.is_deleted(key)
    }
}

impl CommandBatch<'_> {
    /// True if the shard is in etcd mode.
    pub(super) fn is_etcd(&self) -> bool {
        self.head.history.is_some_and(|bounds| bounds.is_etcd())
    }

    /// Applies a command of etcd mode.
    pub(super) fn etcd_command(&mut self, command: &EtcdCommand) -> Result<Outcome> {
        let result = match command {
            _ if !self.is_etcd() => Err(EtcdError::NotInEtcdMode),
            EtcdCommand::Txn { txn, user } => match self.etcd_txn(txn, user)? {
                Ok(verdict) => verdict,
                Err(violation) => return Ok(violation.into()),
            },
            EtcdCommand::Compact(revision) => self.compact(*revision),
            EtcdCommand::Grant { id, ttl, owner, leases_max } => {
                match self.grant(*id, *ttl, owner, *leases_max)? {
                    LeaseOutcome::Granted(_) => Ok(EtcdResponse::Granted),
                    LeaseOutcome::TooMany => Err(EtcdError::TooManyLeases),
                    _ => Err(EtcdError::LeaseExists),
                }
            }
            EtcdCommand::Revoke { id, user } => match self.revoke(*id, user)? {
                LeaseOutcome::Progress { ended: 0, .. } => Err(EtcdError::LeaseNotFound),
                LeaseOutcome::Progress { backlog, .. } => {
                    Ok(EtcdResponse::Revoked { has_more_keys: backlog != LeaseBacklog::Empty })
                }
                _ => Err(EtcdError::LeaseNotOwned),
            },
        };

        self.end_change();
        Ok(EtcdOutcome { revision: self.revision(), result }.into())
    }

    /// Returns the outcome of a native write that the shard must reject because it is in etcd mode.
    pub(super) fn reject_native(&self, change: &Change) -> Option<Outcome> {
        if !self.is_etcd() {
            return None;
        }

        let error = match change {
            // The engine would hide an expired key without an entry in the revision index.
            Change::Put { ttl: Some(_), .. } | Change::PutMany { ttl: Some(_), .. } => {
                EtcdError::TtlUnsupported
            }
            Change::Txn(txn) if changes_expiry(txn) => EtcdError::TtlUnsupported,
            // A single shard needs no two-phase commit, whose write intents have no revisions.
            Change::TxnStep(..) => return Some(Outcome::Closed),
            _ if change.keys().into_iter().all(is_etcd_key) => return None,
            _ => EtcdError::KeyUnsupported,
        };
        Some(EtcdOutcome { revision: self.revision(), result: Err(error) }.into())
    }

    /// Stores `value` under `key` as part of the next revision.
    pub(super) fn put_revision(
        &mut self,
        key: &Key,
        value: &Value,
        lease: Option<LeaseId>,
    ) -> Result<()> {
        self.write_revision(key, Some((value, lease)), Removal::Deleted)
    }

    /// Removes an existing key as part of the next revision.
    pub(super) fn remove_revision(&mut self, key: &Key, removal: Removal) -> Result<()> {
        self.write_revision(key, None, removal)
    }

    /// Replaces the index entry of a document that a restore is about to store or delete. The
    /// shard has no history meanwhile, so each document has exactly one entry.
    pub(super) fn index_copied(&mut self, key: &[u8], row: Option<&[u8]>) -> Result<()> {
        let Some(key) = std::str::from_utf8(key).ok().and_then(|key| Key::new(key.to_owned()).ok())
        else {
            return Ok(());
        };

        let replaced = self.version_of(&key)?;
        if replaced != Version::ABSENT {
            self.batch.delete(&[&index_key(key.as_bytes(), replaced.0)]);
        }

        if let Some(row) = row {
            let stored = StoredDocument::decode(row).ok_or_else(|| malformed(&key))?;
            let header = &row[..row.len() - stored.content_bytes()];
            self.batch.put(&[&index_key(key.as_bytes(), stored.version.0)], &[header], None);
        }
        Ok(())
    }

    /// Returns the revision of the last complete change.
    fn revision(&self) -> Revision {
        self.head.history.map_or(0, |bounds| bounds.revision())
    }

    fn keyspace(&self) -> Keyspace<'_> {
        let bounds = self.head.history.expect("a shard in etcd mode has a change log");
        Keyspace::new(self.engine, bounds, &self.etcd.recent, &self.work).with_rules(self.rules)
    }

    fn etcd_txn(
        &mut self,
        txn: &EtcdTxn,
        user: &LeaseUser,
    ) -> Result<Result<Verdict, QuotaViolation>> {
        let check_lease = |id| {
            let checked = self.check_lease(&LeaseRef::new(id, user.clone()))?;
            Ok(checked.map_err(|error| match error {
                LeaseError::NotFound => EtcdError::LeaseNotFound,
                LeaseError::NotOwner => EtcdError::LeaseNotOwned,
            }))
        };
        let (result, writes) = match Evaluation::run(self.keyspace(), txn, &check_lease)? {
            Ok(evaluated) => evaluated,
            Err(error) => return Ok(Ok(Err(error))),
        };

        self.work.memory.set_scratch(size_of_val(writes.as_slice()));
        for record in writes.iter().filter_map(|(_, record)| record.as_ref()) {
            if let Err(violation) = self.admit_put(&record.key, &record.value)? {
                return Ok(Err(violation));
            }
        }

        for (key, record) in writes {
            let Some(Record { value, meta, .. }) = record else {
                self.remove_revision(&key, Removal::Deleted)?;
                continue;
            };

            if let Some(lease) = meta.lease {
                self.attach(&key, lease)?;
            }
            self.put_revision(&key, &value, meta.lease)?;
        }
        Ok(Ok(Ok(EtcdResponse::Txn(result))))
    }

    fn write_revision(
        &mut self,
        key: &Key,
        content: Option<(&Value, Option<LeaseId>)>,
        removal: Removal,
    ) -> Result<()> {
        // Previous values can be far larger than the command, so stop reading them at the limit.
        let may_detach = self.rules >= EntryRules::Etcd5;
        if self.etcd.is_oversized || (may_detach && self.is_full()) {
            return Ok(());
        }

        let revision = self.revision() + 1;
        let previous = self.keyspace().current(key)?;
        debug_assert!(
            content.is_some() || previous.is_some() || self.is_speculative,
            "only existing keys are removed"
        );
        let current = content.map(|(value, lease)| Record {
            key: key.clone(),
            value: value.clone(),
            meta: RecordMeta::after_write(previous.as_ref().map(|it| it.meta), revision, lease),
        });

        let header = current.as_ref().map_or_default(|it| revised_header(&it.value, &it.meta));
        self.batch.put(&[&index_key(key.as_bytes(), revision)], &[&header], None);
        self.write_document(
            key.as_bytes(),
            current.as_ref().map_or(DocumentWrite::RevisedDelete, DocumentWrite::Revised),
        )?;

        let has_expired = removal == Removal::Expired;
        put_revised(
            &mut self.writing.events,
            key,
            revision,
            current.as_ref(),
            previous.as_ref(),
            has_expired,
        );
        if may_detach {
            self.etcd.detacher.add_event(&mut self.writing.events, revision, &mut self.batch);
        }
        self.etcd.is_oversized =
            self.writing.events.len() > ROW_BYTES_MAX && !self.etcd.is_releasing;

        let record_bytes = current.as_ref().map_or(0, Record::size_bytes);
        self.work.memory.hold(KEY_OVERHEAD_BYTES + key.as_bytes().len() + record_bytes);
        self.etcd.recent.insert(key, revision, current);
        self.head.last_version = Version(revision);
        Ok(())
    }
}

/// True if an operation of `txn` sets an expiry time or touches a key.
fn changes_expiry(txn: &Txn) -> bool {
    txn.operations.iter().chain(&txn.otherwise).any(|operation| match operation {
        Operation::Put { ttl, .. } => ttl.is_some(),
        Operation::Update { update, .. } => {
            matches!(
                **update,
                Update::Touch { .. }
                    | Update::Add { ttl: Some(_), .. }
                    | Update::AddFields { ttl: Some(_), .. }
            )
        }
        Operation::Delete { .. } | Operation::Get { .. } | Operation::Add { .. } => false,
    })
}
