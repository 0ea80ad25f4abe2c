//! Range scans: iterate over the live entries of a key range at one read point, in either
//! direction.
//!
//! A forward scan reaches the newest visible version of a key first, and skips the older versions.
//! A reverse scan reaches it last, so it copies each version until the key changes. This is cheap
//! because a table rarely has more than one version of a key, and a memtable, which may have
//! thousands, yields only one ([`MemtableCursor::visible_at`]).
//!
//! Ranges known to be empty ([`DeletedRanges`](super::deleted_ranges)) are skipped: a scan reads
//! only the subranges between them, called **pieces**.

use std::sync::Arc;

use super::dead_run::DeadRun;
use super::deleted_ranges::Gap;
use super::files::TableFile;
use super::key::Kind;
use super::level::Span;
use super::memtable::{MemtableCursor, ReadPoint, Runs};
use super::merge::{LevelCursor, Merge, Source};
use super::read::is_visible;
use super::table::{Access, Table};
use super::tree::Tree;
use crate::storage::lsm::key::InternalEntry;
use crate::storage::{Direction, EntryRef, KeyRange, Result, Scan, Seqno};
use crate::util::time::Timestamp;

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

/// A scan in progress. The guard `G` keeps the engine open.
pub(super) struct TreeScan<G> {
    /// The merge iterator. It stops at the next key range that is known to have no live keys.
    merge: Option<Merge>,
    deletions: Vec<Deletions>,
    /// The range that is known to be empty and follows the current piece.
    gap: Option<Gap>,
    /// The key range (start, optional end) at which the scan resumes after it skips `gap`.
    left: Option<(Vec<u8>, Option<Vec<u8>>)>,
    moment: ReadPoint,
    direction: Direction,
    /// Forward scans: true if the merge's current entry has already been returned.
    current_returned: bool,
    /// Reverse scans: the key whose versions are being examined.
    key: Vec<u8>,
    /// Reverse scans: the value of the newest version of `key` so far.
    value: Vec<u8>,
    expires_at: Option<Timestamp>,
    dead_run: DeadRun,
    tree: Arc<Tree>,
    _guard: G,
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
            merge: None,
            deletions: Vec::new(),
            gap: None,
            left: None,
            moment,
            direction,
            current_returned: false,
            key: Vec::new(),
            value: Vec::new(),
            expires_at: None,
            dead_run: DeadRun::new(direction),
            tree,
            _guard: guard,
        };

        scan.start(range)?;
        Ok(scan)
    }

    /// Returns the number of dead keys and cached ranges that the scan has passed.
    #[cfg(test)]
    pub(super) const fn work(&self) -> usize {
        self.dead_run.work
    }

    /// Starts scanning `range`, up to the first subrange that is known to be empty. Saves the part
    /// beyond that subrange in `self.left`.
    fn start(&mut self, range: KeyRange<'_>) -> Result<()> {
        self.gap = self.tree.deleted_ranges.first_in(range, self.direction, self.moment.seqno);
        let (piece, left) = match &self.gap {
            None => (range, None),
            Some(Gap { start, end, .. }) => {
                let before = KeyRange::new(range.start, Some(start));
                let behind = KeyRange::new(end, range.end);
                match self.direction {
                    Direction::Forward => (before, Some(behind)),
                    Direction::Reverse => (behind, Some(before)),
                }
            }
        };
        let left = left.filter(|left| !left.is_empty());
        self.left = left.map(|left| (left.start.to_vec(), left.end.map(<[u8]>::to_vec)));
        self.merge = None;
        if !piece.is_empty() {
            let (sources, deletions) = sources(&self.tree, piece, Some(self.moment.seqno))?;
            self.deletions = deletions;
            self.merge = Some(Merge::start(sources, self.direction)?);
        }
        Ok(())
    }

    /// Skips a known deleted range and continues the scan beyond it. Returns false if nothing is
    /// left to scan.
    #[cold]
    fn next_piece(&mut self) -> Result<bool> {
        if let Some(gap) = self.gap.take() {
            self.dead_run.skip(gap);
        }

        let Some((start, end)) = self.left.take() else {
            self.dead_run.finish(None, self.moment.seqno, &self.tree.deleted_ranges);
            return Ok(false);
        };
        self.start(KeyRange::new(&start, end.as_deref()))?;
        Ok(true)
    }

    fn forward(&mut self) -> Result<bool> {
        while !self.forward_in_piece()? {
            if !self.next_piece()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn forward_in_piece(&mut self) -> Result<bool> {
        let Some(merge) = &mut self.merge else { return Ok(false) };
        if std::mem::take(&mut self.current_returned) {
            merge.skip_key()?;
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
                if !self.dead_run.is_empty() {
                    let was_long = self.dead_run.is_long();
                    self.dead_run.finish(Some(key), self.moment.seqno, &self.tree.deleted_ranges);
                    if was_long {
                        merge.set_access(Access::Scan);
                    }
                }
                self.current_returned = true;
                return Ok(true);
            }

            if self.dead_run.step(key) {
                merge.set_access(Access::Hidden);
            }
            merge.skip_key()?;
        }
        Ok(false)
    }

    fn reverse(&mut self) -> Result<bool> {
        while !self.reverse_in_piece()? {
            if !self.next_piece()? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn reverse_in_piece(&mut self) -> Result<bool> {
        let Some(merge) = &mut self.merge else { return Ok(false) };
        while let Some(entry) = merge.entry() {
            self.key.clear();
            self.key.extend_from_slice(entry.key);
            let mut shown = false;
            while let Some(entry) = merge.entry().filter(|entry| entry.key == self.key) {
                if entry.seqno <= self.moment.seqno {
                    shown = is_shown(&entry, &self.deletions, self.moment);
                    if shown {
                        self.value.clear();
                        self.value.extend_from_slice(entry.value);
                        self.expires_at = entry.expires_at;
                    }
                }
                merge.advance()?;
            }

            if shown {
                if self.dead_run.is_long() {
                    merge.set_access(Access::Scan);
                }
                if !self.dead_run.is_empty() {
                    let live = Some(self.key.as_slice());
                    self.dead_run.finish(live, self.moment.seqno, &self.tree.deleted_ranges);
                }
                return Ok(true);
            }
            if self.dead_run.step(&self.key) {
                merge.set_access(Access::Hidden);
            }
        }
        Ok(false)
    }
}

impl<G: Send> Scan for TreeScan<G> {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        let there = match self.direction {
            Direction::Forward => self.forward(),
            Direction::Reverse => self.reverse(),
        };
        match there {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                // Forget the gap and the run, because the keys before the gap have not been read.
                (self.merge, self.gap, self.left) = (None, None, None);
                self.dead_run = DeadRun::new(self.direction);
                return Err(error);
            }
        }

        if self.direction == Direction::Reverse {
            let Self { key, value, expires_at, .. } = self;
            return Ok(Some(EntryRef { key, value, expires_at: *expires_at }));
        }
        let entry = self.merge.as_ref().and_then(Merge::entry);
        Ok(entry.map(|InternalEntry { key, value, expires_at, .. }| EntryRef {
            key,
            value,
            expires_at,
        }))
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
        if !runs.is_empty() {
            deletions.push(Deletions::Memtable(runs));
        }
        let cursor = MemtableCursor::new(memtable.clone(), range).visible_at(at);
        sources.push(Source::Memtable(cursor));
    }

    let span = Span::from(range);
    let (top, deeper) = tree.version.levels().split_first().expect("there are levels");
    let mut add_deletions = |file: &Arc<TableFile>| -> Result<()> {
        if file.properties().range_deletions > 0 {
            deletions.push(Deletions::Table(Arc::clone(file.table()?)));
        }
        Ok(())
    };

    for file in top.tables().iter().filter(|file| Span::of(file).overlaps(span)) {
        let table = file.table()?;
        sources.push(Source::Table(Table::cursor(Arc::clone(table), Access::Scan, range)));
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
