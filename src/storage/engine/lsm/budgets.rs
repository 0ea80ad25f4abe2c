//! Flushes memtables before they are full, to enforce the limits that all engines share: the memtable
//! budget, the cold limit and the log size.

use std::sync::Arc;

use super::engine::{Engine, Writer};

/// The cold limit is the memtable budget divided by this number.
const COLD_LIMIT_DIVISOR: usize = 12;

/// While flushes are far behind, a memtable is sealed at its engine's share of the budget divided by
/// this number. The four sealed memtables that stop a writer then add up to half of that share.
const BACKLOG_SHARE_DIVISOR: usize = 8;

/// A backlog never seals a smaller memtable, because its successor would allocate as much.
const BACKLOG_SEAL_BYTES_MIN: usize = 256 << 10;

impl Engine {
    /// Schedules the flushes that the shared limits require. Called after a write has made the
    /// active memtable allocate memory.
    pub(super) fn enforce_budgets(&self, writer: &mut Writer) {
        let engines = self.shared.queue.engines();
        self.limit_memory(writer, &engines);
        self.limit_cold_bytes(&engines);
        self.limit_log(&engines);
    }

    /// Flushes the largest active memtable if all memtables exceed the budget.
    fn limit_memory(&self, writer: &mut Writer, engines: &[Arc<Self>]) {
        let budget = self.shared.options.memtables_bytes_max;
        let total: usize = engines.iter().map(|engine| engine.tree().memtable_bytes()).sum();
        if total <= budget {
            return;
        }

        // A scheduled flush seals its memtable only when it starts. If the disk is too slow, the
        // writer must seal instead, because only sealed memtables cause write stalls.
        let share = budget / engines.len().max(1);
        let seal_bytes = (share / BACKLOG_SHARE_DIVISOR).max(BACKLOG_SEAL_BYTES_MIN);
        if total - budget > budget / 2 && self.tree().active.used_bytes() >= seal_bytes {
            self.rotate(writer);
        }

        // If sealed memtables hold much of the memory, their flushes are about to free it.
        flush_largest_above(engines, budget / 2, |engine| engine.tree().active.memory_bytes());
    }

    /// Keeps a small, frequently updated data set from filling the budget with old versions. See
    /// [`Memtable::cold_bytes`](super::memtable::Memtable::cold_bytes).
    fn limit_cold_bytes(&self, engines: &[Arc<Self>]) {
        let limit = self.shared.options.memtables_bytes_max / COLD_LIMIT_DIVISOR;
        flush_largest_above(engines, limit, |engine| engine.tree().active.cold_bytes());
    }

    /// Flushes the engine that pins the oldest segment if the log exceeds its limit.
    fn limit_log(&self, engines: &[Arc<Self>]) {
        let Some(log) = self.shared.log() else { return };
        let status = log.status();
        if status.disk_bytes > self.shared.options.log_bytes_max
            && let Some(pin) = status.oldest
            && let Some(engine) = engines.iter().find(|engine| engine.owner() == pin.owner)
        {
            engine.want_flush();
        }
    }
}

/// Flushes the engine with the most `bytes` if the sum over all engines exceeds `limit`.
fn flush_largest_above(engines: &[Arc<Engine>], limit: usize, bytes: impl Fn(&Engine) -> usize) {
    if engines.iter().map(|engine| bytes(engine)).sum::<usize>() > limit
        && let Some(largest) = engines.iter().max_by_key(|engine| bytes(engine))
    {
        largest.want_flush();
    }
}
