//! Offline access to one engine: its tables, plus a memtable for unflushed writes.

use std::sync::Arc;

use super::Salvage;
use crate::engine::lsm::environment::get_many;
use crate::engine::lsm::key::{InternalEntry, Kind};
use crate::engine::lsm::memtable::{Memtable, ReadPoint};
use crate::engine::lsm::read;
use crate::engine::lsm::scan::{TreeScan, merge_of};
use crate::engine::lsm::status::{self, Totals};
use crate::engine::lsm::tree::Tree;
use crate::engine::lsm::version::Version;
use crate::engine::{
    Direction, EntryRef, Error, KeyRange, RangeSize, Reader, Result, Scan, Seqno, WriteBatch,
};
use crate::util::time::Timestamp;

/// Size of the memtable into which an engine's log records are replayed.
const MEMTABLE_BYTES: usize = 64 << 20;

/// An engine opened for inspection. Writes are visible to reads but stay in memory, so no file is
/// modified.
#[derive(Debug)]
pub struct ClosedEngine {
    name: String,
    tree: Arc<Tree>,
}

/// Statistics of one engine, derived from its files.
#[derive(Debug)]
pub struct EngineStats {
    /// The engine's name.
    pub name: String,
    /// The seqno of the last write, whether in a table or in the log.
    pub newest: Seqno,
    /// The last flushed seqno. Log records up to this seqno are not needed.
    pub flushed: Seqno,
    /// The time against which reads check whether a key has expired.
    pub clock: Timestamp,
    /// Estimated number of live keys, excluding reserved keys.
    pub keys: u64,
    /// Total size of the tables.
    pub table_bytes: u64,
    /// Number of entries that are in the write-ahead log but not yet in a table.
    pub log_entries: u64,
    /// The levels that have tables.
    pub levels: Vec<LevelStats>,
    /// Number of sorted runs that a read may have to search.
    pub read_amplification: usize,
    /// Total table size divided by the size of the deepest level.
    pub space_amplification: f64,
}

/// Statistics of one level.
#[derive(Debug)]
pub struct LevelStats {
    /// The level number.
    pub level: usize,
    /// Number of tables.
    pub tables: usize,
    /// Total size of the tables.
    pub bytes: u64,
    /// Number of entries, including tombstones.
    pub entries: u64,
    /// Number of tombstones, including range deletions.
    pub tombstones: u64,
    /// The smallest key.
    pub smallest: Vec<u8>,
    /// The largest key, or the end of a range deletion that extends beyond it.
    pub largest: Vec<u8>,
}

/// An entry as it is stored: one version of a key, or a tombstone.
#[derive(Debug, Clone, Copy)]
pub struct RawEntry<'a> {
    /// The key, or the first key of a range deletion.
    pub key: &'a [u8],
    /// The sequence number of the write.
    pub seqno: Seqno,
    /// `put`, `delete` or `delete-range`.
    pub kind: &'static str,
    /// The value, or the exclusive end key of a range deletion.
    pub value: &'a [u8],
    /// The expiry time, if any.
    pub expires_at: Option<Timestamp>,
}

impl ClosedEngine {
    /// Creates an engine with the tables of `version`.
    pub(in crate::engine::lsm) fn new(name: String, version: Version) -> Self {
        let flushed = version.flushed();
        let moment = ReadPoint { seqno: flushed.seqno, clock: flushed.clock };
        let active = Arc::new(Memtable::new(moment, MEMTABLE_BYTES));
        Self { name, tree: Arc::new(Tree::new(active, Arc::new(version))) }
    }

    /// Returns the engine's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the seqno of the last write.
    pub(super) fn newest(&self) -> Seqno {
        self.tree.seqno()
    }

    /// Applies `batch` in memory, with the next seqnos.
    pub fn write(&mut self, batch: &WriteBatch) {
        let first = Seqno(self.newest().0 + 1);
        self.tree.sparse_ranges.begin(batch, batch.last_seqno(first));
        self.tree.active.apply(first, batch);
    }

    /// Calls `visit` for each live entry, in key order. Stops at the first error from `visit`.
    pub fn dump<E: From<Error>>(
        &self,
        mut visit: impl FnMut(EntryRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut scan = self.scan(KeyRange::ALL, Direction::Forward)?;
        while let Some(entry) = scan.next()? {
            visit(entry)?;
        }
        Ok(())
    }

    /// Like [`Self::dump`], but visits every version, tombstone and range deletion. The versions of
    /// a key are visited newest first, and range deletions come last.
    pub fn dump_raw<E: From<Error>>(
        &self,
        mut visit: impl FnMut(RawEntry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut merge = merge_of(&self.tree)?;
        while let Some(entry) = merge.entry() {
            let kind = if entry.kind == Kind::Delete { "delete" } else { "put" };
            let InternalEntry { key, seqno, value, expires_at, .. } = entry;
            visit(RawEntry { key, seqno, kind, value, expires_at })?;
            merge.advance()?;
        }

        let mut range = |start: &[u8], end: &[u8], seqno| {
            let kind = "delete-range";
            visit(RawEntry { key: start, seqno, kind, value: end, expires_at: None })
        };
        for run in self.tree.memtables().flat_map(|memtable| memtable.range_deletions().to_vec()) {
            for (start, end, seqno) in &run.deletions {
                range(start, end, *seqno)?;
            }
        }
        for (_, table) in self.tree.version.tables() {
            for fragment in table.table()?.range_deletions().fragments() {
                for seqno in &fragment.seqnos {
                    range(&fragment.start, &fragment.end, *seqno)?;
                }
            }
        }
        Ok(())
    }

    /// Starts a pass over the entries that, unlike [`Self::dump`], skips unreadable blocks.
    pub fn salvage(&self) -> Salvage {
        Salvage::of_tree(&self.tree)
    }

    /// Returns the engine's statistics.
    pub fn figures(&self) -> EngineStats {
        let version = &self.tree.version;
        let Totals { keys, disk_bytes, .. } = Totals::of(&self.tree);

        let mut levels = Vec::new();
        for (number, level) in version.levels().iter().enumerate().filter(|(_, l)| !l.is_empty()) {
            let properties = || level.tables().iter().map(|table| table.properties());
            levels.push(LevelStats {
                level: number,
                tables: level.tables().len(),
                bytes: level.size_bytes(),
                entries: properties().map(|p| p.entries).sum(),
                tombstones: properties().map(|p| p.deletions + p.range_deletions).sum(),
                smallest: properties().map(|p| &p.smallest).min().cloned().unwrap_or_default(),
                largest: properties().map(|p| &p.largest.key).max().cloned().unwrap_or_default(),
            });
        }

        EngineStats {
            name: self.name.clone(),
            newest: self.newest(),
            flushed: version.flushed().seqno,
            clock: self.clock(),
            keys,
            table_bytes: disk_bytes,
            log_entries: self.tree.active.counts().entries,
            levels,
            read_amplification: status::runs(version),
            space_amplification: status::space_amplification(version).unwrap_or(1.0),
        }
    }
}

impl Reader for ClosedEngine {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        read::get(&self.tree, self.tree.read_point(), key, visit)
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        get_many(&self.tree, self.tree.read_point(), keys, visit)
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        let tree = Arc::clone(&self.tree);
        Ok(Box::new(TreeScan::new(tree, self.tree.read_point(), range, direction, ())?))
    }

    fn clock(&self) -> Timestamp {
        self.tree.read_point().clock
    }

    fn has_size_statistics(&self) -> bool {
        true
    }

    fn approximate_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.tree.approximate_size(range)
    }

    fn approximate_uncompressed_size(&self, range: KeyRange<'_>) -> Result<RangeSize> {
        self.tree.approximate_uncompressed_size(range)
    }
}
