//! Executes commands only for their reads, so that `raft/prefetch` needs no list of the rows that
//! each command uses.
//!
//! The reader may report any row as absent. An assertion that relates several rows must therefore
//! allow for [`CommandBatch::is_speculative`].

use kvstore_core::command::{Command, EntryRules, Operation};
use kvstore_storage::engine::Reader;
use kvstore_storage::util::time::Timestamp;

use super::memory::MemoryPlan;
use super::{CommandBatch, ShardHeader};

/// Executes `commands` within the limits of one entry and `bytes_max` of memory, and discards their
/// effects and errors.
pub(crate) fn speculate(
    engine: &dyn Reader,
    head: &ShardHeader,
    stamp: Timestamp,
    rules: EntryRules,
    bytes_max: usize,
    commands: &mut dyn Iterator<Item = &Command>,
) {
    let new_batch = || {
        let mut batch = CommandBatch::new(engine, head.clone(), MemoryPlan::Buffered { bytes_max });
        batch.is_speculative = true;
        batch.rules = rules;
        batch.now = batch.now.max(stamp);
        batch
    };

    let mut batch = new_batch();
    batch.work.meters_reads = true;
    if batch.begin(stamp).is_err() {
        return;
    }

    for command in commands {
        // A transaction stops at the first operation that fails, such as a patch of an absent key.
        let operations = command.txn().into_iter().flat_map(|txn| &txn.operations);
        for operation in operations.skip(1) {
            if let Operation::Update { key, .. } = operation {
                let _ = batch.info(key);
            }
        }

        batch.meter_memory_of(command);
        let result = batch.apply(command);
        if batch.is_full() || batch.work.memory.overflow().is_some() {
            return;
        }

        // An absent row can look like corruption, which must not hide the reads of later commands.
        if result.is_err() {
            let failed = std::mem::replace(&mut batch, new_batch());
            batch.work = failed.work;
            batch.index_work.parsed_bytes = failed.index_work.parsed_bytes;
        }
    }
}
