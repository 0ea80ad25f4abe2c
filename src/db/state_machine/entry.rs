//! Applies one log entry as one engine batch of bounded size.
//!
//! Entries never share a batch. The result of an entry therefore depends only on the log, and not
//! on how many entries a replica happens to apply at a time.
//!
//! A command can write far more bytes than its own size. For example, locking a key that has a TTL
//! rewrites the value, in order to suspend its expiry. The limit therefore applies to the bytes
//! that the entry writes:
//!
//! | the command that crosses [`ENTRY_WRITE_BYTES_MAX`] | its outcome |
//! |---|---|
//! | is not the first of the entry | [`Outcome::Deferred`]: it is proposed again in a later entry |
//! | is the first | [`Outcome::TooLarge`] |
//! | is the first, and ends a prepared transaction | it is applied, because a decided transaction must not fail; the limit on its prepare step bounds its size |
//!
//! Index rows count like any other rows, except that the rows of a split or restore are always
//! indexed, and that plain writes are exempt from cluster version 5. A command that parses too much
//! for indexes is treated like one that writes too much. So is a command of etcd mode whose events
//! do not fit into one change row.
//!
//! History and quota rows count too, except for those of plain writes and of expired keys.
//!
//! All later commands of the entry are deferred too. The limit is compatible with replicas of
//! cluster version 2, which stop with an error on a batch above the same size: every entry that
//! those replicas can apply has the same result in this release.
//!
//! Transactions are also *metered* against a work budget (`work.rs`), as the entry's [`EntryRules`]
//! specify. That budget defers only metered commands. Plain puts and deletes are still applied,
//! because a session pipelines them and a later entry could overtake a deferred one.

use kvstore_core::command::etcd::EtcdCommand;
use kvstore_core::command::{Change, Command, EntryRules, Outcome, Reshard, Split, TxnStep};
use kvstore_core::error::Error;
use kvstore_storage::engine::{BATCH_BYTES_MAX, Reader, VALUE_BYTES_MAX, WriteBatch};
use kvstore_storage::util::time::Timestamp;

use super::cross_shard_keys::CrossShardKeys;
use super::disk_cost::{RewriteCost, rewrite_cost};
use super::etcd::replay::is_replay;
use super::indexes::ENTRY_PARSED_BYTES_MAX;
use super::memory::{MemoryOverflow, MemoryPlan};
use super::quotas::ChangedTenants;
use super::retention::Retention;
use super::{CommandBatch, EntryLimit, ShardHeader};
use crate::injected_bugs::{self, Bug};

/// Maximum bytes that the commands of one entry write. Changing it needs a new cluster version.
pub(crate) const ENTRY_WRITE_BYTES_MAX: usize = BATCH_BYTES_MAX;

/// Roughly the bytes that the rows of a command, or the metadata rows of an entry, add to the keys
/// and values.
const ROW_OVERHEAD_BYTES: usize = 128;

/// A larger batch grows on demand, because the estimate is too high for retries.
const PREALLOCATED_BYTES_MAX: usize = 1 << 20;

/// The effect of an entry. The caller writes the batch to the engine.
pub(crate) struct EntryEffect {
    pub(crate) batch: WriteBatch,
    /// The shard's header after the entry.
    pub(crate) head: ShardHeader,
    /// One outcome for each command.
    pub(crate) outcomes: Vec<Outcome>,
    /// The cause of the [`Outcome::TooLarge`], of which an entry has at most one.
    pub(crate) limit: Option<EntryLimit>,
    /// The commands that need more disk space than their size implies.
    pub(crate) rewrites: Vec<RewriteCost>,
    pub(crate) tenants: ChangedTenants,
    pub(crate) cross_shard_keys: CrossShardKeys,
    /// The number of commands that were deduplicated by their request ids.
    pub(crate) retries: u64,
}

/// An engine read that failed while an entry was applied, or an exceeded [`MemoryPlan`].
#[derive(Debug)]
pub(crate) struct ReadFailure {
    /// The position of the failed command in the entry; `None` if the read failed while expiring
    /// keys.
    pub(crate) command: Option<usize>,
    pub(crate) error: Error,
    pub(crate) overflow: Option<MemoryOverflow>,
}

impl From<ReadFailure> for Error {
    fn from(failure: ReadFailure) -> Self {
        failure.error
    }
}

impl EntryEffect {
    /// The effect of an entry without commands.
    pub(crate) fn empty(head: ShardHeader) -> Self {
        Self {
            batch: WriteBatch::new(),
            head,
            outcomes: Vec::new(),
            limit: None,
            rewrites: Vec::new(),
            tenants: Some(Vec::new()),
            cross_shard_keys: CrossShardKeys::default(),
            retries: 0,
        }
    }
}

/// Computes the write batch and outcomes of one log entry, given its timestamp (`stamp`) and its
/// commands. `head` is the shard metadata that `engine` currently stores.
pub(crate) fn apply_entry<'c>(
    engine: &dyn Reader,
    head: &ShardHeader,
    stamp: Timestamp,
    rules: EntryRules,
    commands: impl Iterator<Item = &'c Command> + Clone,
) -> Result<EntryEffect, ReadFailure> {
    apply_entry_with(engine, head, stamp, rules, MemoryPlan::UNLIMITED, commands)
}

/// As [`apply_entry`], within the memory that `plan` allows.
pub(crate) fn apply_entry_with<'c>(
    engine: &dyn Reader,
    head: &ShardHeader,
    stamp: Timestamp,
    rules: EntryRules,
    plan: MemoryPlan<'_>,
    commands: impl Iterator<Item = &'c Command> + Clone,
) -> Result<EntryEffect, ReadFailure> {
    // A command cannot be removed from a batch. If one exceeds the size limit, discard the batch
    // and rebuild it from only the preceding commands.
    let mut fitting = usize::MAX;
    // The position and the outcome of the command that exceeds the work budget.
    let mut over_budget: Option<(usize, Outcome)> = None;
    let mut limit = None;
    let mut keeps_all_values = false;
    let blind_bytes = commands.clone().map(blind_write_bytes).sum::<Option<usize>>();
    'pass: loop {
        let mut applying = CommandBatch::new(engine, head.clone(), plan);
        applying.rules = rules;
        applying.history_work.reads_versions =
            blind_bytes.is_none() && commands.clone().any(is_purge);
        if keeps_all_values {
            applying.retention = Retention::new(usize::MAX);
        }
        if let Some(bytes) = blind_bytes {
            // Key history adds a copy of each value and a timeline.
            let bytes = if head.key_history.is_some() { 2 * bytes } else { bytes };
            let capacity = (bytes + ROW_OVERHEAD_BYTES).min(PREALLOCATED_BYTES_MAX);
            applying.batch.preallocate(capacity);
        }
        applying.begin(stamp).map_err(|error| applying.failure(None, error))?;
        applying.writing.is_expiry_done = !commands.clone().any(may_advance_clock);
        applying.is_blind = blind_bytes.is_some()
            && head.indexes.is_none()
            && !applying.is_etcd()
            && !head.is_recounting();

        let mut outcomes = Vec::with_capacity(commands.size_hint().0);
        let mut rewrites = Vec::new();
        for (position, command) in commands.clone().enumerate() {
            if position >= fitting {
                outcomes.push(if position == 0 { Outcome::TooLarge } else { Outcome::Deferred });
                continue;
            }
            let skipped = match &over_budget {
                Some((at, outcome)) if position == *at => Some(outcome.clone()),
                Some((at, _)) if position > *at => Some(Outcome::Deferred),
                _ => applying.work.is_spent().then_some(Outcome::Deferred),
            };
            if let Some(outcome) = skipped.filter(|_| is_metered(command, rules)) {
                outcomes.push(outcome);
                continue;
            }

            applying.work.meters_reads =
                (rules >= EntryRules::Version4 && command.txn().is_some()) || is_etcd_txn(command);
            applying.index_work.is_mandatory = position == 0 && is_mandatory(command, head);
            applying.index_work.is_plain_write =
                matches!(command.change, Change::Put { .. } | Change::Delete { .. });
            let had_full_budget = applying.work.is_unused();
            let bytes_before = applying.written_bytes();
            let reserved_before = applying.history_work.reserved_bytes;

            applying.meter_memory_of(command);
            let outcome = applying.apply(command);
            if applying.retention.has_missed() {
                assert!(!keeps_all_values, "only a dropped value can be missed");
                keeps_all_values = true;
                continue 'pass;
            }
            let failed = |error| applying.failure(Some(position), error);
            outcomes.push(outcome.map_err(failed)?);

            // A command that exceeds a budget on its own would never fit into a later entry.
            if applying.work.is_exceeded() {
                let outcome = if had_full_budget { Outcome::TooLarge } else { Outcome::Deferred };
                over_budget = Some((position, outcome));
                limit = applying.work.exceeded_limit().filter(|_| had_full_budget);
                continue 'pass;
            }

            if applying.is_full() || applying.batch.largest_value_bytes > VALUE_BYTES_MAX {
                if !applying.index_work.is_mandatory {
                    if position == 0 {
                        limit = applying.exceeded_limit().or(Some(EntryLimit::Record));
                    }
                    fitting = position;
                    continue 'pass;
                }
                fitting = 1;
            }

            applying.check_memory().map_err(failed)?;
            let written = applying.written_bytes() - bytes_before;
            let reserved = applying.history_work.reserved_bytes - reserved_before;
            rewrites.extend(rewrite_cost(command, rules, position, written, reserved));
        }
        debug_assert_eq!(outcomes.len(), commands.count(), "each command has one outcome");
        debug_assert_eq!(limit.is_some(), outcomes.contains(&Outcome::TooLarge));

        let cross_shard_keys = std::mem::take(&mut applying.cross_shard_keys);
        let retries = applying.retries;
        let (mut batch, head, tenants) = applying.finish(head);
        if !injected_bugs::is(Bug::UnboundedEntry) {
            batch.lift_size_limit();
        }
        return Ok(EntryEffect {
            batch,
            head,
            outcomes,
            limit,
            rewrites,
            tenants,
            cross_shard_keys,
            retries,
        });
    }
}

/// Estimates the bytes that an unconditional put writes to its documents and to the change log.
/// Returns `None` for any other command, because it may read a document.
fn blind_write_bytes(command: &Command) -> Option<usize> {
    matches!(command.change, Change::Put { if_version: None, .. } | Change::PutMany { .. })
        .then(|| 2 * command.change.size_bytes() + ROW_OVERHEAD_BYTES)
}

fn is_metered(command: &Command, rules: EntryRules) -> bool {
    is_etcd_txn(command)
        || command.txn().is_some_and(|txn| rules >= EntryRules::Version4 || txn.needs_version_3())
}

/// True if `command` may expire keys in the middle of an entry.
fn may_advance_clock(command: &Command) -> bool {
    matches!(command.change, Change::Split(_) | Change::Reshard(_))
}

fn is_purge(command: &Command) -> bool {
    matches!(&command.change, Change::KeyHistory(it) if it.is_purge())
}

fn is_etcd_txn(command: &Command) -> bool {
    matches!(&command.change, Change::Etcd(etcd) if matches!(**etcd, EtcdCommand::Txn { .. }))
}

/// True if the command must succeed even if it exceeds the limits of an entry.
fn is_mandatory(command: &Command, head: &ShardHeader) -> bool {
    let has_derived_rows = head.indexes.is_some() || head.quotas.is_some();
    match &command.change {
        Change::TxnStep(step, _) => matches!(**step, TxnStep::Finish { .. }),
        Change::Split(Split::Rows { rows, .. }) => has_derived_rows && !is_replay(rows),
        Change::Reshard(Reshard::Rows { .. }) => has_derived_rows,
        // A backfill step bounds its own work, and must get past any single document.
        Change::Index(_) => head.indexes().is_some_and(|catalog| catalog.needs_version_5()),
        _ => false,
    }
}

impl CommandBatch<'_> {
    /// True if the batch exceeds a limit for one log entry. The current command may then
    /// stop early, because [`apply_entry`] discards its writes.
    pub(super) fn is_full(&self) -> bool {
        self.exceeded_limit().is_some()
    }

    /// Returns the size of the batch, including the quota rows that are added at its end.
    const fn written_bytes(&self) -> usize {
        self.batch.size_bytes() + self.quota_work.written_bytes
    }

    fn exceeded_limit(&self) -> Option<EntryLimit> {
        let reserved = self.index_work.reserved_bytes + self.history_work.reserved_bytes;
        let exempt = self.index_work.exempt_bytes
            + self.history_work.exempt_bytes
            + self.quota_work.exempt_bytes;
        let written = self.written_bytes() + reserved - exempt;

        if self.work.is_exceeded() {
            self.work.exceeded_limit()
        } else if self.etcd.is_oversized {
            Some(EntryLimit::Revision)
        } else if self.index_work.parsed_bytes > ENTRY_PARSED_BYTES_MAX {
            Some(EntryLimit::Indexing)
        } else if written > ENTRY_WRITE_BYTES_MAX && !injected_bugs::is(Bug::UnboundedEntry) {
            Some(EntryLimit::Writes)
        } else {
            None
        }
    }

    fn failure(&self, command: Option<usize>, error: Error) -> ReadFailure {
        ReadFailure { command, error, overflow: self.work.memory.overflow() }
    }
}
