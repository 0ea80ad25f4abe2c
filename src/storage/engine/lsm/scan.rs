//! Range scans: iterate over the live entries of a key range at one read point, in either
//! direction.
//!
//! A forward scan reaches the newest visible version of a key first, and skips the older versions.
//! A reverse scan reaches it last, so it copies each version until the key changes. This is cheap
//! because a table rarely has more than one version of a key, and a memtable, which may have
//! thousands, yields only one ([`MemtableCursor::visible_at`]).
//!
//! A scan alternates between **pieces**, where it merges the memtables and tables, and cached
//! [sparse ranges](super::sparse_ranges), where it looks up the few keys that may be live.

use std::ops::Range;
use std::sync::Arc;

use super::files::TableFile;
use super::key::Kind;
use super::level::Span;
use super::memtable::{MemtableCursor, ReadPoint, Runs};
use super::merge::{LevelCursor, Merge, Source};
use super::read::{self, is_visible};
use super::sparse_ranges::SparseRange;
use super::sparse_run::SparseRun;
use super::table::{Access, Table};
use super::tree::Tree;
use crate::engine::lsm::key::InternalEntry;
use crate::engine::{Direction, EntryRef, KeyRange, Result, Scan, Seqno, Step};
use crate::util::time::Timestamp;

/// After this many consecutive dead keys, a scan stops adding blocks to the cache.
const UNCACHED_AFTER_KEYS: usize = if cfg!(test) { 2 } else { 512 };

/// A seek steps over this many keys before it searches all sources again.
const SEEK_STEPS: usize = if cfg!(test) { 2 } else { 16 };

/// The range deletions of one source.
enum Deletions {
    Memtable(Runs),
    Table(Arc<Table>),
}

impl Deletions {
    fn newest_covering(&self, key: &[u8], at: Seqno) -> Option<Seqno> {
        match self {
            Self::Memtable(runs) => {
                runs.iter().filter_map(|run| run.fragments.newest_covering(key, at)).max()
            }
            Self::Table(table) => table.range_deletions().newest_covering(key, at),
        }
    }
}

/// Where a step has stopped.
enum Stop {
    /// At the merge's current entry.
    Merged,
    /// At the entry that was copied into the scan.
    Copied,
    /// After a dead key.
    Paused,
}

/// A scan's position in a sparse range.
struct SparseCursor {
    range: Arc<SparseRange>,
    /// The indexes of the remaining candidates.
    candidates: Range<usize>,
    is_entered: bool,
}

/// A scan in progress. The guard `G` keeps the engine open.
pub(super) struct TreeScan<G> {
    /// The bounds of the scan, narrowed by each seek and after each sparse range.
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    /// The bounds with which the scan started, once they have been narrowed.
    original: Option<(Vec<u8>, Option<Vec<u8>>)>,
    /// The merge iterator of the current piece.
    merge: Option<Merge>,
    deletions: Vec<Deletions>,
    /// The sparse range that follows the current piece.
    sparse: Option<SparseCursor>,
    moment: ReadPoint,
    direction: Direction,
    /// Forward scans: true if the merge's current entry has already been returned.
    current_returned: bool,
    /// A copy of the current entry, in reverse scans and sparse ranges.
    key: Vec<u8>,
    value: Vec<u8>,
    expires_at: Option<Timestamp>,
    skipped: u64,
    /// The number of dead keys in this piece since the last live key.
    consecutive_dead: usize,
    run: SparseRun,
    pub(super) tree: Arc<Tree>,
    pub(super) guard: G,
}

impl<G> TreeScan<G> {
    /// Starts a scan of `range` in `tree`, reading at the given snapshot.
    pub(super) fn new(
        tree: Arc<Tree>,
        moment: ReadPoint,
        range: KeyRange<'_>,
        direction: Direction,
        guard: G,
    ) -> Result<Self> {
        let mut scan = Self {
            start: range.start.to_vec(),
            end: range.end.map(<[u8]>::to_vec),
            original: None,
            merge: None,
            deletions: Vec::new(),
            sparse: None,
            moment,
            direction,
            current_returned: false,
            key: Vec::new(),
            value: Vec::new(),
            expires_at: None,
            skipped: 0,
            consecutive_dead: 0,
            run: SparseRun::new(direction, moment.seqno),
            tree,
            guard,
        };

        scan.open_piece()?;
        Ok(scan)
    }

    /// Returns the range with which the scan started.
    pub(super) fn range(&self) -> KeyRange<'_> {
        match &self.original {
            Some((start, end)) => KeyRange::new(start, end.as_deref()),
            None => KeyRange::new(&self.start, self.end.as_deref()),
        }
    }

    /// Opens the piece that extends from the scan's near bound to the first sparse range.
    fn open_piece(&mut self) -> Result<()> {
        self.close();
        let range = KeyRange::new(&self.start, self.end.as_deref());
        if range.is_empty() {
            return Ok(());
        }

        match (self.direction, range.end) {
            (Direction::Forward, _) => self.run.start_at(range.start),
            (Direction::Reverse, Some(end)) => self.run.start_at(end),
            (Direction::Reverse, None) => {}
        }

        let sparse = self.tree.sparse_ranges.first_in(range, self.direction, self.moment.seqno);
        let piece = match (&sparse, self.direction) {
            (None, _) => range,
            (Some(sparse), Direction::Forward) => KeyRange::new(range.start, Some(&sparse.start)),
            (Some(sparse), Direction::Reverse) => KeyRange::new(&sparse.end, range.end),
        };
        if !piece.is_empty() {
            let (sources, deletions) = sources(&self.tree, piece, Some(self.moment.seqno))?;
            self.deletions = deletions;
            self.merge = Some(Merge::start(sources, self.direction)?);
        }

        self.sparse = sparse.map(|sparse| SparseCursor {
            candidates: sparse.candidates_in(range),
            range: sparse,
            is_entered: false,
        });
        Ok(())
    }

    /// Drops the cursors, which ends the scan unless another piece is opened.
    fn close(&mut self) {
        self.merge = None;
        self.sparse = None;
        self.current_returned = false;
        self.consecutive_dead = 0;
    }

    /// Moves the scan's near bound to `bound`, unless it is already further.
    fn narrow(&mut self, bound: &[u8]) {
        self.original.get_or_insert_with(|| (self.start.clone(), self.end.clone()));
        match self.direction {
            Direction::Forward if *self.start < *bound => bound.clone_into(&mut self.start),
            Direction::Reverse if self.end.as_deref().is_none_or(|end| bound < end) => {
                bound.clone_into(self.end.get_or_insert_default());
            }
            _ => {}
        }
    }

    /// Moves to the next live key, or past the dead key at which `skipped` reaches `pause_at`.
    /// Returns `None` at the end of the scan.
    #[inline]
    fn advance(&mut self, pause_at: u64) -> Result<Option<Stop>> {
        loop {
            let stop = match self.direction {
                Direction::Forward => self.forward_in_piece(pause_at)?,
                Direction::Reverse => self.reverse_in_piece(pause_at)?,
            };
            if stop.is_some() {
                return Ok(stop);
            }

            if let Some(stop) = self.advance_in_sparse_range(pause_at)? {
                return Ok(Some(stop));
            }

            let Some(SparseCursor { range, .. }) = self.sparse.take() else { return Ok(None) };
            self.narrow(match self.direction {
                Direction::Forward => &range.end,
                Direction::Reverse => &range.start,
            });
            self.open_piece()?;
        }
    }

    #[inline]
    fn forward_in_piece(&mut self, pause_at: u64) -> Result<Option<Stop>> {
        let Some(merge) = &mut self.merge else { return Ok(None) };
        if std::mem::take(&mut self.current_returned) {
            self.skipped += merge.skip_key()?;
        }

        while let Some((key, ordinal)) = merge.key() {
            if ordinal.seqno() > self.moment.seqno {
                merge.advance()?;
                continue;
            }

            // The entry's kind (put or tombstone) usually decides whether the scan returns it, so
            // the value need not be decoded here.
            let is_shown = match ordinal.kind() {
                Some(Kind::Delete) => false,
                Some(Kind::Put) if self.deletions.is_empty() => true,
                _ => merge.entry().is_some_and(|it| is_shown(&it, &self.deletions, self.moment)),
            };
            if is_shown {
                self.run.add_live(key, &self.tree.sparse_ranges);
                adapt_caching(merge, &mut self.consecutive_dead, true);
                self.current_returned = true;
                return Ok(Some(Stop::Merged));
            }

            self.run.add_dead(key, &self.tree.sparse_ranges);
            adapt_caching(merge, &mut self.consecutive_dead, false);
            self.skipped += 1 + merge.skip_key()?;
            if self.skipped >= pause_at {
                return Ok(Some(Stop::Paused));
            }
        }
        Ok(None)
    }

    fn reverse_in_piece(&mut self, pause_at: u64) -> Result<Option<Stop>> {
        let Some(merge) = &mut self.merge else { return Ok(None) };
        while let Some(entry) = merge.entry() {
            entry.key.clone_into(&mut self.key);
            let mut shown = false;
            let mut versions = 0;
            while let Some(entry) = merge.entry().filter(|entry| entry.key == self.key) {
                if entry.seqno <= self.moment.seqno {
                    shown = is_shown(&entry, &self.deletions, self.moment);
                    if shown {
                        entry.value.clone_into(&mut self.value);
                        self.expires_at = entry.expires_at;
                    }
                }
                versions += 1;
                merge.advance()?;
            }

            self.skipped += versions - u64::from(shown);
            adapt_caching(merge, &mut self.consecutive_dead, shown);
            if shown {
                self.run.add_live(&self.key, &self.tree.sparse_ranges);
                return Ok(Some(Stop::Copied));
            }

            self.run.add_dead(&self.key, &self.tree.sparse_ranges);
            if self.skipped >= pause_at {
                return Ok(Some(Stop::Paused));
            }
        }
        Ok(None)
    }

    #[inline(never)]
    fn advance_in_sparse_range(&mut self, pause_at: u64) -> Result<Option<Stop>> {
        let Some(SparseCursor { range, candidates, is_entered }) = &mut self.sparse else {
            return Ok(None);
        };
        let start = (&range.start).max(&self.start);
        let end = self.end.as_ref().map_or(&range.end, |end| end.min(&range.end));
        let is_forward = self.direction == Direction::Forward;
        if !std::mem::replace(is_entered, true) {
            self.run.enter_cached(if is_forward { start } else { end }, range.dead_keys);
        }

        while let Some(index) = if is_forward { candidates.next() } else { candidates.next_back() }
        {
            let key = &*range.candidates[index];
            let is_live = read::get(&self.tree, self.moment, key, &mut |entry| {
                entry.key.clone_into(&mut self.key);
                entry.value.clone_into(&mut self.value);
                self.expires_at = entry.expires_at;
            })?;
            if is_live {
                self.run.add_live_candidate(key);
                return Ok(Some(Stop::Copied));
            }

            self.run.add_dead(key, &self.tree.sparse_ranges);
            self.skipped += 1;
            if self.skipped >= pause_at {
                return Ok(Some(Stop::Paused));
            }
        }

        self.run.leave_cached(if is_forward { end } else { start }, &self.tree.sparse_ranges);
        Ok(None)
    }

    /// See [`Scan::seek`]. Opens a new piece only if `target` is known to be ahead of the scan.
    fn move_to(&mut self, target: &[u8]) -> Result<()> {
        self.run.finish(&self.tree.sparse_ranges);
        self.narrow(target);

        let mut steps = 0;
        while let Some(merge) = &mut self.merge
            && let Some((key, _)) = merge.key()
        {
            if !self.direction.seek_drops(key, target) {
                return Ok(());
            }
            if steps == SEEK_STEPS {
                return self.open_piece();
            }

            steps += 1;
            self.current_returned = false;
            merge.advance()?;
        }

        let Some(SparseCursor { range, candidates, .. }) = &mut self.sparse else { return Ok(()) };
        let rest = KeyRange::new(&self.start, self.end.as_deref());
        if rest.is_empty() || !range.overlaps(rest) {
            return self.open_piece();
        }

        let within = range.candidates_in(rest);
        *candidates = candidates.start.max(within.start)..candidates.end.min(within.end);
        Ok(())
    }
}

impl<G> Drop for TreeScan<G> {
    fn drop(&mut self) {
        self.run.finish(&self.tree.sparse_ranges);
    }
}

impl<G: Send> Scan for TreeScan<G> {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        self.step(u64::MAX).map(Step::into_entry)
    }

    #[inline]
    fn step(&mut self, skips_max: u64) -> Result<Step<'_>> {
        let pause_at = self.skipped.saturating_add(skips_max);
        Ok(match self.advance(pause_at).inspect_err(|_| self.close())? {
            Some(Stop::Merged) => {
                let entry = self.merge.as_ref().and_then(Merge::entry);
                let InternalEntry { key, value, expires_at, .. } =
                    entry.expect("the merge has stopped at an entry");
                Step::Entry(EntryRef { key, value, expires_at })
            }
            Some(Stop::Copied) => {
                let Self { key, value, expires_at, .. } = self;
                Step::Entry(EntryRef { key, value, expires_at: *expires_at })
            }
            Some(Stop::Paused) => Step::Paused(self.run.last_dead()),
            None => Step::End,
        })
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.move_to(key).inspect_err(|_| self.close())?;
        Ok(true)
    }
}

/// Counts a key, and keeps the blocks of a long run of dead keys out of the block cache.
#[inline]
fn adapt_caching(merge: &mut Merge, consecutive_dead: &mut usize, is_live: bool) {
    if !is_live {
        *consecutive_dead += 1;
        if *consecutive_dead == UNCACHED_AFTER_KEYS {
            merge.set_access(Access::Hidden);
        }
    } else if std::mem::take(consecutive_dead) >= UNCACHED_AFTER_KEYS {
        merge.set_access(Access::Scan);
    }
}

#[inline]
fn is_shown(entry: &InternalEntry<'_>, deletions: &[Deletions], moment: ReadPoint) -> bool {
    if entry.kind == Kind::Delete {
        return false;
    }
    let covering = |deletions: &Deletions| deletions.newest_covering(entry.key, moment.seqno);
    is_visible(entry, deletions.iter().filter_map(covering).max(), moment)
}

/// Returns a merge iterator over all entries of `tree`, including overwritten, deleted and expired
/// entries. The tree must outlive the iterator.
pub(super) fn merge_of(tree: &Tree) -> Result<Merge> {
    let (sources, _) = sources(tree, KeyRange::ALL, None)?;
    Merge::start(sources, Direction::Forward)
}

/// Returns the sources with entries in `range`, and the range deletions that may cover them. If
/// `at` is set, memtables yield only the newest version of each key that is visible at that seqno.
fn sources(
    tree: &Tree,
    range: KeyRange<'_>,
    at: Option<Seqno>,
) -> Result<(Vec<Source>, Vec<Deletions>)> {
    let (mut sources, mut deletions) = (Vec::new(), Vec::new());
    for memtable in tree.memtables().filter(|memtable| !memtable.is_empty()) {
        let runs = memtable.range_deletions();
        if runs.iter().any(|run| run.fragments.overlaps(range)) {
            deletions.push(Deletions::Memtable(runs));
        }
        let cursor = MemtableCursor::new(memtable.clone(), range).visible_at(at);
        sources.push(Source::Memtable(cursor));
    }

    let span = Span::from(range);
    let (top, deeper) = tree.version.levels().split_first().expect("there are levels");
    let mut add_deletions = |file: &Arc<TableFile>| -> Result<()> {
        if file.properties().range_deletions > 0 && file.table()?.range_deletions().overlaps(range)
        {
            deletions.push(Deletions::Table(Arc::clone(file.table()?)));
        }
        Ok(())
    };

    for file in top.tables().iter().filter(|file| Span::of(file).overlaps(span)) {
        let table = file.table()?;
        let cursor = Table::cursor(Arc::clone(table), Access::Scan, range);
        sources.push(Source::Table(cursor.deferring_huge_values()));
        add_deletions(file)?;
    }

    for level in deeper {
        sources.extend(LevelCursor::new(level, Access::Scan, range).map(Source::Level));
        // Skip the table search in levels without range deletions, which matters for short scans.
        if level.deletes_ranges() {
            level.overlapping(span).iter().try_for_each(&mut add_deletions)?;
        }
    }
    Ok((sources, deletions))
}
