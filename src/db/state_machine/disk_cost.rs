//! The disk cost of commands, which a leader charges before it proposes them.
//!
//! | commands | charge |
//! |---|---|
//! | all | [`estimate`], which depends only on the command |
//! | commands that write indexed keys | also `indexes::cost::estimate`, or `measure` if space is scarce |
//! | commands that write keys with a history | also `key_history::cost::estimate` |
//! | commands that write keys with a quota | also `quotas::cost::estimate` |
//! | commands that rewrite stored documents ([`may_rewrite`]) | also [`rewrite_cost`], from executing the command without writing its batch |
//!
//! Work that must not be rejected is paid in advance. A Prepare pays for its Finish, a Commit for
//! its Forget, and a put for the expiry of its key or the end of its lease.
//!
//! No cost affects the result of a log entry, so the numbers can change without a cluster version.

use kvstore_core::command::etcd::EtcdCommand;
use kvstore_core::command::{
    Change, Command, EntryRules, Operation, Reshard, Split, Txn, TxnStep, Update,
};
use kvstore_core::types::Key;

use super::etcd::replay::is_replay;
use super::request_rows::is_merged;

/// Covers a request id's row, the header of a change log row, and the shard's metadata rows.
const COMMAND_BYTES: usize = 512;

/// The headers of one row and of its change log event.
const ROW_BYTES: usize = 48;

/// Covers an operation's recorded result, and the rows that attach its key to a lease.
const OPERATION_BYTES: usize = 384;

/// A lease command names a lease in 8 bytes, and rewrites a row with the owner's name and a timer.
const LEASE_BYTES_PER_BYTE: usize = 64;

/// The disk space that one command needs beyond its [`estimate`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RewriteCost {
    /// The command's position in its log entry.
    pub(crate) position: usize,
    pub(crate) bytes: u64,
}

/// Returns an upper bound on the bytes that `command` writes to the engine, excluding the stored
/// documents that it rewrites.
pub(crate) fn estimate(command: &Command) -> usize {
    let size = command.change.size_bytes();
    // A key with a TTL also has a row in the expiry index, and later an expiry event.
    let put = |key: &Key, expires: bool| {
        if expires { 2 * key.as_bytes().len() + 3 * ROW_BYTES } else { ROW_BYTES }
    };

    let overhead = match &command.change {
        Change::Put { key, ttl, .. } => put(key, ttl.is_some()),
        Change::PutMany { entries, ttl, .. } => {
            entries.iter().map(|(key, _)| put(key, ttl.is_some())).sum()
        }
        Change::DeleteMany { keys, .. } => keys.len() * ROW_BYTES,
        Change::History(update) => update.expiring.len() * ROW_BYTES,
        Change::Txn(txn) => txn_overhead(txn),
        Change::TxnStep(step, _) => match &**step {
            TxnStep::Prepare(prepare) => txn_overhead(&prepare.part),
            TxnStep::Commit(commit) => {
                let results: usize = commit.rest.lists.iter().map(Vec::len).sum();
                let recorded = results + commit.rest.failed.len() + commit.votes.len();
                txn_overhead(&commit.part) + recorded * ROW_BYTES
            }
            TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => 0,
        },
        Change::Split(Split::Rows { rows, .. }) | Change::Reshard(Reshard::Rows { rows, .. }) => {
            rows.iter().map(|row| 3 * row.key.len() + 3 * ROW_BYTES).sum()
        }
        // A key is also in the revision index, and in the rows that attach it to a lease.
        Change::Etcd(_) => size + OPERATION_BYTES,
        Change::Index(_) | Change::KeyHistory(_) | Change::Quota(_) => size,
        Change::Lease(_) => size * LEASE_BYTES_PER_BYTE,
        Change::Delete { .. }
        | Change::Tick
        | Change::Check { .. }
        | Change::Split(_)
        | Change::Reshard(_) => 0,
    };

    // Keys and values are stored in their rows, and again in the change log.
    COMMAND_BYTES + 2 * size + overhead
}

/// A leased key is also in a member row, and later in two tombstones and an event.
fn txn_overhead(txn: &Txn) -> usize {
    txn.keys().map(|key| 4 * key.as_bytes().len() + OPERATION_BYTES).sum()
}

/// True if the bytes that `command` writes depend on the size of stored rows.
pub(crate) fn may_rewrite(command: &Command, rules: EntryRules) -> bool {
    let rewrites = |operation: &Operation| match operation {
        Operation::Update { update, .. } => match &**update {
            Update::Touch { .. } | Update::Patch { .. } | Update::AddFields { .. } => true,
            Update::Add { pointer, .. } => pointer.is_some(),
            Update::Replace { .. } | Update::ReplaceExisting { .. } | Update::PutLeased { .. } => {
                false
            }
        },
        Operation::Put { .. }
        | Operation::Delete { .. }
        | Operation::Get { .. }
        | Operation::Add { .. } => false,
    };
    let has_rewrite = |txn: &Txn| txn.operations.iter().chain(&txn.otherwise).any(rewrites);

    match &command.change {
        // The change log of etcd mode stores previous values, so even a delete rewrites them.
        Change::Put { .. }
        | Change::PutMany { .. }
        | Change::Delete { .. }
        | Change::DeleteMany { .. } => rules.is_etcd(),
        Change::Etcd(etcd) => matches!(**etcd, EtcdCommand::Txn { .. }),
        // A backfill copies documents. Trimming and purging must not be rejected.
        Change::KeyHistory(_) => !command.is_delete(),
        // The record of a request id copies the documents that the gets return.
        Change::Txn(txn) => {
            rules.is_etcd() || has_rewrite(txn) || command.request_id.is_some() && txn.has_gets()
        }
        Change::TxnStep(step, _) => match &**step {
            // Locking a key that has a TTL rewrites its value.
            TxnStep::Prepare(_) => true,
            TxnStep::Commit(commit) => has_rewrite(&commit.part) || commit.rest.has_reads,
            TxnStep::Finish { .. } | TxnStep::Settle { .. } | TxnStep::Forget { .. } => false,
        },
        Change::Split(Split::Rows { rows, .. }) | Change::Reshard(Reshard::Rows { rows, .. }) => {
            is_replay(rows) || rows.iter().any(is_merged)
        }
        Change::Tick
        | Change::Split(_)
        | Change::Reshard(_)
        | Change::History(_)
        | Change::Check { .. }
        | Change::Lease(_)
        | Change::Quota(_)
        | Change::Index(_) => false,
    }
}

/// Returns the additional cost, if any, of a command that has added `written` bytes to its batch,
/// and has `reserved` more for the key history of its Finish step.
pub(super) fn rewrite_cost(
    command: &Command,
    rules: EntryRules,
    position: usize,
    written: usize,
    reserved: usize,
) -> Option<RewriteCost> {
    if !may_rewrite(command, rules) {
        return None;
    }

    // Compaction needs space for a second copy before it frees the replaced documents. A Finish
    // writes each intent twice more, as a document and as an event.
    let is_prepare = matches!(&command.change, Change::TxnStep(step, _) if matches!(**step, TxnStep::Prepare(_)));
    let copies = if is_prepare { 4 } else { 2 };
    let bytes = (copies * written + reserved).checked_sub(estimate(command))?;
    Some(RewriteCost { position, bytes: bytes as u64 })
}
