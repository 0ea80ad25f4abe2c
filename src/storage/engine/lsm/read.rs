//! Point reads: search the memtables and levels from newest to oldest, and stop at the first match.
//!
//! A key's entries in one memtable or level are newer than its entries further down, so the first
//! entry found is the newest. A range deletion that covers the key also ends the search, because it
//! shadows everything further down.

use super::files::TableFile;
use super::key::{InternalEntry, KeyHash, Kind};
use super::level::Span;
use super::memtable::{Memtable, ReadPoint};
use super::tree::Tree;
use crate::engine::{EntryRef, Result, Seqno};

/// Calls `visit` with the entry for `key` in the given snapshot. Returns whether the key exists.
pub(super) fn get(
    tree: &Tree,
    moment: ReadPoint,
    key: &[u8],
    visit: &mut dyn FnMut(EntryRef<'_>),
) -> Result<bool> {
    let mut lookup = Lookup { key, hash: KeyHash::of(key), moment, visit };
    for memtable in tree.memtables() {
        if let Some(answer) = lookup.search_memtable(memtable) {
            return Ok(answer);
        }
    }

    let (top, deeper) = tree.version.levels().split_first().expect("there are levels");
    for table in top.tables() {
        let span = Span::of(table);
        if span.start <= key
            && !span.is_before(key)
            && let Some(answer) = lookup.search_table(table)?
        {
            return Ok(answer);
        }
    }

    for level in deeper {
        if let Some(table) = level.find(key)
            && let Some(answer) = lookup.search_table(table)?
        {
            return Ok(answer);
        }
    }
    Ok(false)
}

/// True if `entry` is neither deleted nor expired in the given snapshot. `covered` is the seqno of
/// the newest range deletion that covers the key.
#[inline]
pub(super) fn is_visible(
    entry: &InternalEntry<'_>,
    covered: Option<Seqno>,
    moment: ReadPoint,
) -> bool {
    entry.kind != Kind::Delete
        && covered.is_none_or(|deletion| deletion < entry.seqno)
        && entry.expires_at.is_none_or(|at| at > moment.clock)
}

struct Lookup<'a> {
    key: &'a [u8],
    hash: KeyHash,
    moment: ReadPoint,
    visit: &'a mut dyn FnMut(EntryRef<'_>),
}

impl Lookup<'_> {
    /// Returns whether the key exists, or `None` if the search must continue in older data.
    #[inline]
    fn search_memtable(&mut self, memtable: &Memtable) -> Option<bool> {
        let covered = memtable.newest_covering(self.key, self.moment.seqno);
        let mut answer = covered.map(|_| false);
        let (key, hash, at) = (self.key, self.hash, self.moment.seqno);
        memtable.get(key, hash, at, |entry| answer = Some(self.answer(&entry, covered)));
        answer
    }

    #[inline]
    fn search_table(&mut self, file: &TableFile) -> Result<Option<bool>> {
        let table = file.table()?;
        let covered = table.range_deletions().newest_covering(self.key, self.moment.seqno);
        let mut answer = covered.map(|_| false);
        let (key, hash, at) = (self.key, self.hash, self.moment.seqno);
        table.get(key, hash, at, |entry| answer = Some(self.answer(&entry, covered)))?;
        Ok(answer)
    }

    fn answer(&mut self, entry: &InternalEntry<'_>, covered: Option<Seqno>) -> bool {
        let visible = is_visible(entry, covered, self.moment);
        if visible {
            let InternalEntry { key, value, expires_at, .. } = *entry;
            (self.visit)(EntryRef { key, value, expires_at });
        }
        visible
    }
}
