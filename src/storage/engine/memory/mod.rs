//! The in-memory engine. It is the reference implementation for the other engines, and is also used
//! for tests and caches.
//!
//! No data survives the process, so all [`Durability`] levels are equivalent. Within the process,
//! the [`MemoryEnvironment`] retains the entries of closed engines, as a data directory would.
//!
//! Design:
//! * One lock guards an engine's state. Writes modify the state in place, so a read waits for at
//!   most the batch that is being applied.
//! * Views and scans own a clone of a persistent (copy-on-write) map. Cloning is O(1), and later
//!   writes copy only the few tree nodes that they modify.
//! * Point reads use a separate hash index. A write that grows the index rehashes all of it.

mod state;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::state::{Map, Row, RowKey, State};
use super::dump::{self, DumpReader, Kind};
use super::limits::check_batch;
use super::names::{NameGuard, NamesInUse};
use super::{
    Direction, Durability, EngineStatus, Entry, EntryRef, Environment, EnvironmentStatus, KeyRange,
    Reader, Result, Scan, Seqno, Step, StorageEngine, WriteBatch,
};
use crate::util::time::Timestamp;

/// Maximum number of expired entries that one write reclaims. This bounds the write's latency when
/// many entries expire at once.
const RECLAIM_PER_WRITE_MAX: usize = 1_000;

/// Number of entries that a scan copies from the map at a time. Large enough to amortize the seek.
const SCAN_CHUNK: usize = 64;

/// All memory engines of a node.
///
/// Thread-safe. Dropping the environment discards the engines that are not open.
#[derive(Debug, Default)]
pub struct MemoryEnvironment {
    names: NamesInUse,
    engines: Mutex<BTreeMap<String, Arc<RwLock<State>>>>,
}

impl MemoryEnvironment {
    /// Creates an empty environment.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Environment for MemoryEnvironment {
    fn kind(&self) -> &'static str {
        "memory"
    }

    fn open(&self, name: &str) -> Result<Arc<dyn StorageEngine>> {
        let name = self.names.claim(name)?;
        let state = self.engines.lock().entry(name.name().to_owned()).or_default().clone();
        Ok(Arc::new(MemoryEngine { state, name: Arc::new(name) }))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let name = self.names.claim(name)?;
        self.engines.lock().remove(name.name());
        Ok(())
    }

    fn list(&self) -> Result<Vec<String>> {
        Ok(self.engines.lock().keys().cloned().collect())
    }

    fn install(&self, name: &str, checkpoint: &Path) -> Result<()> {
        let name = self.names.claim(name)?;
        let mut reader = DumpReader::open(checkpoint, Kind::Memory)?;
        let header = reader.header();
        let mut state = State::at(header.clock, header.seqno);
        while let Some(entry) = reader.next()? {
            state.put(entry.key, entry.value, entry.expires_at);
        }
        self.engines.lock().insert(name.name().to_owned(), Arc::new(RwLock::new(state)));
        Ok(())
    }

    fn status(&self) -> EnvironmentStatus {
        let memory_bytes = self.engines.lock().values().map(|s| s.read().memory_bytes()).sum();
        EnvironmentStatus { memory_bytes, writable: true, ..EnvironmentStatus::default() }
    }
}

struct MemoryEngine {
    state: Arc<RwLock<State>>,
    /// Keeps the engine's name marked as in use while the engine or any of its views (snapshots)
    /// exists.
    name: Arc<NameGuard>,
}

impl MemoryEngine {
    fn freeze(&self) -> MemoryView {
        self.freeze_with_seqno().0
    }

    fn freeze_with_seqno(&self) -> (MemoryView, Seqno) {
        let state = self.state.read();
        let name = Arc::clone(&self.name);
        (MemoryView { map: state.map().clone(), clock: state.clock(), name }, state.seqno())
    }
}

impl Reader for MemoryEngine {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        let state = self.state.read();
        Ok(state.get(key).map(|row| visit(row.as_entry(key))).is_some())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        let state = self.state.read();
        Ok(state.get(key).map(Row::to_entry))
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        let state = self.state.read();
        for (position, key) in keys.iter().enumerate() {
            if let Some(row) = state.get(key) {
                visit(position, row.as_entry(key));
            }
        }
        Ok(())
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        Ok(Box::new(MemoryScan::new(self.freeze(), range, direction)))
    }

    fn clock(&self) -> Timestamp {
        self.state.read().clock()
    }
}

impl StorageEngine for MemoryEngine {
    fn write(&self, batch: &WriteBatch, _durability: Durability) -> Result<Seqno> {
        check_batch(batch)?;
        if batch.is_empty() {
            return Ok(self.state.read().seqno());
        }
        let mut state = self.state.write();
        let seqno = state.apply(batch);
        state.reclaim(RECLAIM_PER_WRITE_MAX);
        Ok(seqno)
    }

    fn may_wait(&self) -> bool {
        false
    }

    fn view(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.freeze()))
    }

    fn flush(&self) -> Result<()> {
        Ok(())
    }

    fn compact(&self, _range: KeyRange<'_>) -> Result<()> {
        // Deleted and overwritten entries are removed immediately, so only expired entries need to
        // be reclaimed. They are removed in chunks, and the lock is released between chunks.
        while self.state.write().reclaim(RECLAIM_PER_WRITE_MAX) == RECLAIM_PER_WRITE_MAX {}
        Ok(())
    }

    fn checkpoint(&self, directory: &Path) -> Result<()> {
        self.checkpoint_at(directory, &mut || {})
    }

    fn checkpoint_at(&self, directory: &Path, taken: &mut dyn FnMut()) -> Result<()> {
        let (view, seqno) = self.freeze_with_seqno();
        taken();
        let header = dump::Header { kind: Kind::Memory, clock: view.clock, seqno };
        let mut scan = MemoryScan::new(view, KeyRange::ALL, Direction::Forward);
        dump::write(directory, header, &mut scan)
    }

    fn status(&self) -> EngineStatus {
        let state = self.state.read();
        EngineStatus {
            keys: state.keys(),
            bytes: state.bytes(),
            disk_bytes: 0,
            memory_bytes: state.memory_bytes(),
            writable: true,
            figures: BTreeMap::new(),
        }
    }

    fn durable(&self) -> Seqno {
        self.state.read().seqno()
    }

    fn next_expiry(&self) -> Option<Timestamp> {
        self.state.read().next_expiry()
    }
}

/// A point-in-time snapshot of an engine.
struct MemoryView {
    map: Map,
    clock: Timestamp,
    name: Arc<NameGuard>,
}

impl Reader for MemoryView {
    fn get_with(&self, key: &[u8], visit: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        Ok(visit_visible(&self.map, self.clock, key, visit))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        Ok(visible(&self.map, self.clock, key).map(Row::to_entry))
    }

    fn get_many(&self, keys: &[&[u8]], visit: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        for (position, key) in keys.iter().enumerate() {
            visit_visible(&self.map, self.clock, key, &mut |entry| visit(position, entry));
        }
        Ok(())
    }

    fn scan<'a>(&'a self, range: KeyRange<'_>, direction: Direction) -> Result<Box<dyn Scan + 'a>> {
        let name = Arc::clone(&self.name);
        let view = Self { map: self.map.clone(), clock: self.clock, name };
        Ok(Box::new(MemoryScan::new(view, range, direction)))
    }

    fn clock(&self) -> Timestamp {
        self.clock
    }
}

fn visible<'a>(map: &'a Map, clock: Timestamp, key: &[u8]) -> Option<&'a Row> {
    map.get(key).filter(|row| row.is_visible(clock))
}

fn visit_visible(
    map: &Map,
    clock: Timestamp,
    key: &[u8],
    visit: &mut dyn FnMut(EntryRef<'_>),
) -> bool {
    let Some(row) = visible(map, clock, key) else { return false };
    visit(row.as_entry(key));
    true
}

/// Copies entries from a view in chunks, narrowing the range after each chunk.
struct MemoryScan {
    view: MemoryView,
    start: Bytes,
    end: Option<Bytes>,
    direction: Direction,
    chunk: VecDeque<(RowKey, Row)>,
    current: Option<(RowKey, Row)>,
    exhausted: bool,
    skipped: u64,
}

impl MemoryScan {
    fn new(view: MemoryView, range: KeyRange<'_>, direction: Direction) -> Self {
        Self {
            view,
            start: Bytes::copy_from_slice(range.start),
            end: range.end.map(Bytes::copy_from_slice),
            direction,
            chunk: VecDeque::new(),
            current: None,
            exhausted: range.is_empty(),
            skipped: 0,
        }
    }

    /// Fills the chunk with the next entries, including expired ones.
    fn fill(&mut self) {
        let range = state::range(&self.view.map, &self.start, self.end.as_deref());
        let mut last = None;
        let mut seen = 0;
        let mut take = |(key, row): (&RowKey, &Row)| {
            seen += 1;
            last = Some(key.clone());
            self.chunk.push_back((key.clone(), row.clone()));
        };
        match self.direction {
            Direction::Forward => range.take(SCAN_CHUNK).for_each(&mut take),
            Direction::Reverse => range.rev().take(SCAN_CHUNK).for_each(&mut take),
        }
        self.exhausted = seen < SCAN_CHUNK;
        match (last, self.direction) {
            (None, _) => {}
            (Some(last), Direction::Forward) => self.start = successor(&last),
            (Some(last), Direction::Reverse) => self.end = Some(Bytes::copy_from_slice(&last)),
        }
    }
}

impl Scan for MemoryScan {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        self.step(u64::MAX).map(Step::into_entry)
    }

    fn step(&mut self, skips_max: u64) -> Result<Step<'_>> {
        let pause_at = self.skipped.saturating_add(skips_max);
        loop {
            if self.chunk.is_empty() && !self.exhausted {
                self.fill();
            }
            let Some((key, row)) = self.chunk.pop_front() else { return Ok(Step::End) };
            if row.is_visible(self.view.clock) {
                let (key, row) = self.current.insert((key, row));
                return Ok(Step::Entry(row.as_entry(key)));
            }

            self.skipped += 1;
            if self.skipped >= pause_at {
                return Ok(Step::Paused(&self.current.insert((key, row)).0));
            }
        }
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        let dropped = self.chunk.partition_point(|(it, _)| self.direction.seek_drops(it, key));
        self.chunk.drain(..dropped);

        match self.direction {
            Direction::Forward if *self.start < *key => self.start = Bytes::copy_from_slice(key),
            Direction::Reverse if self.end.as_deref().is_none_or(|end| key < end) => {
                self.end = Some(Bytes::copy_from_slice(key));
            }
            _ => {}
        }
        self.exhausted |= KeyRange::new(&self.start, self.end.as_deref()).is_empty();
        Ok(true)
    }
}

/// Returns the first key after `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
