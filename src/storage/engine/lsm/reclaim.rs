//! Garbage collection by in-place rewrites, similar to segment cleaning in a log-structured file
//! system.
//!
//! Leveled compaction frees a deleted value only when its tombstone is merged with the value's
//! table. That may never happen in an idle engine, and needs space for a copy of many tables. This
//! pass instead samples each table, and rewrites the tables with much garbage one at a time. It
//! needs free space only for the live entries of one table, so it also works on a nearly full disk.
//!
//! The memtables are flushed only if the pass finds enough garbage, so that a slow trickle of
//! writes does not produce a stream of tiny tables.

use super::compaction::garbage::{NewerTables, estimate_garbage};
use super::engine::Engine;
use super::files::{FileNumber, TableFile};
use super::key::KeyHash;
use super::tree::Tree;
use crate::engine::{Error, Result, Seqno};

/// The periodic pass rewrites a table if at least this percentage of it is garbage.
pub(super) const PERIODIC_GARBAGE_PERCENT: u8 = 25;

/// A pass does nothing unless it frees as much as the rewrite of one small table would. This
/// number divides the target table size to give that size: by default, the periodic pass must free
/// 1 MiB.
const SMALL_TABLE_DIVISOR: u64 = 16;

/// The last pass that left nothing to do.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompletedPass {
    seqno: Seqno,
    garbage_percent: u8,
}

/// A table that is worth rewriting, with estimated sizes.
struct Candidate {
    number: FileNumber,
    live_bytes: u64,
    garbage_bytes: u64,
}

/// The writes that an estimate takes into account.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    All,
    Flushed,
}

impl Engine {
    /// Runs [`Self::reclaim`] as a background job.
    pub(super) fn reclaim_in_background(&self, garbage_percent: u8) {
        if self.shared.options.compaction
            && self.is_alive()
            && let Err(error) = self.reclaim(garbage_percent)
        {
            self.note_outcome(Err(self.poison_if_fatal(error)));
        }
    }

    /// Rewrites each table of which at least `garbage_percent` is deleted, overwritten or expired.
    pub(super) fn reclaim(&self, garbage_percent: u8) -> Result<()> {
        let mut completed = self.reclaiming.lock();
        // Readers may have released obsolete tables since the last compaction.
        let _ = self.directory.remove_garbage();
        if self.flush_lacks_space() {
            self.want_flush();
        }

        let seqno = self.tree().seqno();
        if completed
            .is_some_and(|pass| pass.seqno == seqno && pass.garbage_percent <= garbage_percent)
        {
            return Ok(());
        }

        let (mut candidates, is_stable) = self.candidates(garbage_percent, Writes::All)?;
        let garbage: u64 = candidates.iter().map(|table| table.garbage_bytes).sum();
        let small_table = self.shared.options.picker.table_bytes / SMALL_TABLE_DIVISOR;
        if garbage * 100 <= small_table * u64::from(garbage_percent) || self.is_aborted() {
            *completed = is_stable.then_some(CompletedPass { seqno, garbage_percent });
            return Ok(());
        }

        // Only flushed writes may shadow an entry, because a crash can undo the other writes.
        match self.flush() {
            Err(Error::DiskFull { .. }) => {
                (candidates, _) = self.candidates(garbage_percent, Writes::Flushed)?;
            }
            flushed => flushed?,
        }

        // Start with the rewrites that need the least space, and so make space for the others.
        candidates.sort_by_key(|table| table.live_bytes);
        for table in candidates.iter().take_while(|_| !self.is_aborted()) {
            self.check_alive()?;
            self.rewrite_table(table.number, table.live_bytes)?;
        }

        // The tombstones remain, and are now cheap to compact.
        self.want_space();
        self.shared.queue.compaction_due(self.id());
        Ok(())
    }

    /// Returns the tables with at least `garbage_percent` of garbage. Also returns true unless a
    /// compaction replaced a table before it was sampled.
    fn candidates(&self, garbage_percent: u8, writes: Writes) -> Result<(Vec<Candidate>, bool)> {
        let numbers: Vec<_> =
            self.tree().version.tables().map(|(_, table)| table.number()).collect();
        let (mut candidates, mut is_stable) = (Vec::new(), true);
        for number in numbers.into_iter().take_while(|_| !self.is_aborted()) {
            // Reload the tree for each table, because an old tree keeps obsolete tables on disk.
            let tree = self.tree_owned();
            let found = tree.version.tables().find(|(_, table)| table.number() == number);
            let Some((level, table)) = found else {
                is_stable = false;
                continue;
            };
            let garbage_bytes = garbage_bytes(&tree, level, table, writes)?;
            if garbage_bytes * 100 >= table.size_bytes() * u64::from(garbage_percent) {
                let live_bytes = table.size_bytes() - garbage_bytes;
                candidates.push(Candidate { number, live_bytes, garbage_bytes });
            }
        }
        Ok((candidates, is_stable))
    }
}

/// Estimates how many bytes of `table`, which is in `level`, the `writes` have made obsolete.
fn garbage_bytes(tree: &Tree, level: usize, table: &TableFile, writes: Writes) -> Result<u64> {
    let mut newer = NewerTables::of(&tree.version, level, table);
    let now = tree.read_point();
    let clock = if writes == Writes::All { now.clock } else { tree.version.flushed().clock };
    estimate_garbage(table, |entry| {
        let hash = KeyHash::of(entry.key);
        let is_in_memtable = writes == Writes::All
            && tree.memtables().any(|memtable| {
                memtable.newest_covering(entry.key, now.seqno).is_some()
                    || memtable.get(entry.key, hash, now.seqno, |_| ())
            });
        let is_expired = entry.expires_at.is_some_and(|at| at <= clock);
        Ok(is_expired || is_in_memtable || newer.shadow(entry.key, hash)?)
    })
}
