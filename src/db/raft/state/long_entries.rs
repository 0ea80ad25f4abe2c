//! Keeps entries that take long to decode or apply from delaying heartbeats.
//!
//! Entries are applied on the runtime that sends heartbeats, which may have a single thread. Most
//! entries take less time than handing that thread's other tasks off with [`blocking`], but the
//! commands alone do not show how large their stored documents are. A short-looking entry therefore
//! starts inline, and starts over in [`blocking`] once it has read too much. Computing an entry's
//! effect changes nothing, so the result is the same either way.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_core::command::etcd::EtcdCommand;
use kvstore_core::command::{
    Change, Command, DecodeError, EntryRules, Proposal, Txn, decode_proposal,
};
use kvstore_storage::engine::{self, Direction, EntryRef, KeyRange, Reader, Scan};
use kvstore_storage::util::time::Timestamp;

use crate::raft::blocking::{blocking, has_threads};
use crate::state_machine::memory::MemoryPlan;
use crate::state_machine::{
    EntryEffect, ReadFailure, ShardHeader, apply_entry_with, indexes, key_history, quotas,
};

/// Maximum bytes that one step of an entry decodes, reads or writes inline.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Runs `work`, whose duration is proportional to `bytes`.
pub(super) fn run<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > INLINE_BYTES_MAX { blocking(work) } else { work() }
}

/// Decodes `proposal`, which includes parsing its patches and operands.
pub(crate) fn decode(proposal: &Proposal) -> Result<(Timestamp, Vec<Command>), DecodeError> {
    run(proposal.bytes().len(), || decode_proposal(proposal))
}

/// As [`apply_entry_with`], for callers on an async runtime.
pub(crate) fn apply<'c>(
    engine: &dyn Reader,
    head: &ShardHeader,
    stamp: Timestamp,
    rules: EntryRules,
    plan: MemoryPlan<'_>,
    commands: impl Iterator<Item = &'c Command> + Clone,
) -> Result<EntryEffect, ReadFailure> {
    if has_threads() && looks_short(commands.clone(), rules, head) {
        let reader = LimitedReader::new(engine, INLINE_BYTES_MAX);
        let effect = apply_entry_with(&reader, head, stamp, rules, plan, commands.clone());
        if !reader.is_exhausted() {
            return effect;
        }
    }

    blocking(|| apply_entry_with(engine, head, stamp, rules, plan, commands))
}

/// True if the commands are small, scan no range and parse no documents. A patch can do much work
/// without reading anything, for example by copying a value repeatedly.
fn looks_short<'c>(
    mut commands: impl Iterator<Item = &'c Command>,
    rules: EntryRules,
    head: &ShardHeader,
) -> bool {
    let mut bytes = 0;
    commands.all(|command| {
        bytes += command.change.size_bytes();
        bytes += head.indexes().map_or(0, |catalog| indexes::cost::typical(command, catalog));
        bytes += head.key_history.as_ref().map_or(0, |it| key_history::cost::estimate(command, it));
        bytes += head.quotas.as_ref().map_or(0, |it| quotas::cost::estimate(command, &it.catalog));
        let may_scan = match &command.change {
            Change::Etcd(etcd) => matches!(&**etcd, EtcdCommand::Txn { txn, .. } if txn.may_scan()),
            Change::History(_) => rules.is_etcd(),
            _ => false,
        };
        bytes <= INLINE_BYTES_MAX && !may_scan && !command.txn().is_some_and(Txn::needs_version_3)
    })
}

/// A reader whose point reads fail once they have found more than `bytes_max` bytes. Scans are not
/// counted, because the state machine scans only a bounded number of index rows.
pub(super) struct LimitedReader<'a> {
    engine: &'a dyn Reader,
    bytes: AtomicUsize,
    bytes_max: usize,
}

impl<'a> LimitedReader<'a> {
    pub(super) const fn new(engine: &'a dyn Reader, bytes_max: usize) -> Self {
        Self { engine, bytes: AtomicUsize::new(0), bytes_max }
    }

    /// Returns the total size of the values found so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn is_exhausted(&self) -> bool {
        self.bytes() > self.bytes_max
    }
}

impl Reader for LimitedReader<'_> {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> engine::Result<bool> {
        let found = self.engine.get_with(key, &mut |entry| {
            self.bytes.fetch_add(entry.value.len(), Ordering::Relaxed);
            if !self.is_exhausted() {
                visit(entry);
            }
        })?;

        if self.is_exhausted() {
            let message = format!("the entry reads more than {} bytes", self.bytes_max);
            return Err(engine::Error::Invalid(message));
        }
        Ok(found)
    }

    fn get_many(
        &self,
        keys: &[&[u8]],
        visit: &mut dyn FnMut(usize, EntryRef<'_>),
    ) -> engine::Result<()> {
        for (position, key) in keys.iter().enumerate() {
            self.get_with(key, &mut |entry| visit(position, entry))?;
        }
        Ok(())
    }

    fn scan<'a>(
        &'a self,
        range: KeyRange<'_>,
        direction: Direction,
    ) -> engine::Result<Box<dyn Scan + 'a>> {
        self.engine.scan(range, direction)
    }

    fn clock(&self) -> Timestamp {
        self.engine.clock()
    }
}
