//! Snapshot scans, which merge the tree's current rows with the overlay's before-images.
//!
//! Rows are read in chunks, and the overlay's read lock is held for only one chunk at a time, so
//! that a long scan does not stall writers. Between chunks, the scan's view keeps the snapshot
//! readable.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::iter::Peekable;

use sled::IVec;

use super::engine::SledView;
use super::rows;
use super::store::Store;
use super::versions::Image;
use crate::engine::{Direction, EntryRef, KeyRange, Result, Scan, Step};

/// A scan reads in chunks, each limited in both rows and bytes. The limits bound the lock hold
/// time, and the work wasted if the scan is dropped early.
const CHUNK_ROWS: usize = 64;
const CHUNK_BYTES: usize = 1024 * 1024;

/// A running scan.
pub(super) struct SledScan {
    view: SledView,
    /// The part of the range that has not been read yet, as row keys. It shrinks after each chunk.
    start: IVec,
    end: IVec,
    direction: Direction,
    chunk: VecDeque<(IVec, IVec)>,
    current: Option<(IVec, IVec)>,
    exhausted: bool,
    skipped: u64,
}

impl SledScan {
    pub(super) fn new(view: SledView, range: KeyRange<'_>, direction: Direction) -> Self {
        Self {
            view,
            start: rows::entry_key(range.start),
            end: rows::entry_end(range.end),
            direction,
            chunk: VecDeque::new(),
            current: None,
            exhausted: range.is_empty(),
            skipped: 0,
        }
    }

    /// Reads the next chunk of rows from the snapshot, including expired entries.
    fn fill(&mut self) -> Result<()> {
        let core = &*self.view.core;
        let moment = self.view.state.seqno;
        let versions = core.versions.read();
        versions.check(moment)?;
        let tree = core.tree.range(self.start.clone()..self.end.clone());
        let images = versions.images_between(&self.start, &self.end, moment);
        let last = match self.direction {
            Direction::Forward => {
                let merge = Merge::new(&core.store, tree, images, self.direction);
                merge.take_into(&mut self.chunk)?
            }
            Direction::Reverse => {
                let merge = Merge::new(&core.store, tree.rev(), images.rev(), self.direction);
                merge.take_into(&mut self.chunk)?
            }
        };
        match (last, self.direction) {
            (None, _) => self.exhausted = true,
            (Some(last), Direction::Forward) => self.start = [&last, &[0][..]].concat().into(),
            (Some(last), Direction::Reverse) => self.end = last,
        }
        Ok(())
    }

    /// Moves the next unexpired entry to `current` and returns true. Otherwise `current` is the
    /// expired entry that reached `skips_max`, or `None` at the end of the scan.
    fn advance(&mut self, skips_max: u64) -> Result<bool> {
        let pause_at = self.skipped.saturating_add(skips_max);
        self.current = None;
        loop {
            while let Some((key, row)) = self.chunk.pop_front() {
                let Some(entry) = rows::decode_entry(&key, &row) else {
                    return Err(self.view.core.store.corruption("malformed key-value record"));
                };
                if entry.expires_at.is_none_or(|expires_at| expires_at > self.view.state.clock) {
                    self.current = Some((key, row));
                    return Ok(true);
                }

                self.skipped += 1;
                if self.skipped >= pause_at {
                    self.current = Some((key, row));
                    return Ok(false);
                }
            }
            if self.exhausted {
                return Ok(false);
            }
            self.fill()?;
        }
    }
}

impl Scan for SledScan {
    fn next(&mut self) -> Result<Option<EntryRef<'_>>> {
        self.step(u64::MAX).map(Step::into_entry)
    }

    fn step(&mut self, skips_max: u64) -> Result<Step<'_>> {
        let is_live = self.advance(skips_max).inspect_err(|_| {
            self.chunk.clear();
            self.exhausted = true;
        })?;

        Ok(match self.current.as_ref().and_then(|(key, row)| rows::decode_entry(key, row)) {
            Some(entry) if is_live => Step::Entry(entry),
            Some(entry) => Step::Paused(entry.key),
            None => Step::End,
        })
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        let target = rows::entry_key(key);
        let dropped = self.chunk.partition_point(|(it, _)| self.direction.seek_drops(it, &target));
        self.chunk.drain(..dropped);

        match self.direction {
            Direction::Forward if self.start < target => self.start = target,
            Direction::Reverse if target < self.end => self.end = target,
            _ => {}
        }
        self.exhausted |= self.end <= self.start;
        Ok(true)
    }
}

/// Merges the tree's rows with the before-images, both in scan order. A before-image takes
/// precedence over the tree's row.
struct Merge<'a, T, I: Iterator> {
    store: &'a Store,
    tree: T,
    images: Peekable<I>,
    direction: Direction,
}

impl<'a, T, I> Merge<'a, T, I>
where
    T: Iterator<Item = sled::Result<(IVec, IVec)>>,
    I: Iterator<Item = (&'a IVec, &'a Image)>,
{
    fn new(store: &'a Store, tree: T, images: I, direction: Direction) -> Self {
        Self { store, tree, images: images.peekable(), direction }
    }

    /// Merges the next chunk of rows into `rows`. Returns the last key that was read from the tree
    /// or the before-images, or `None` if both inputs are exhausted.
    fn take_into(mut self, rows: &mut VecDeque<(IVec, IVec)>) -> Result<Option<IVec>> {
        let mut bytes = 0;
        let mut last = None;
        let mut row = self.store.next(&mut self.tree)?;

        for _ in 0..CHUNK_ROWS {
            let order = match (&row, self.images.peek()) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some((key, _)), Some((image_key, _))) => compare(key, image_key, self.direction),
            };

            let (key, taken) = if order.is_lt() {
                let (key, value) = row.take().expect("there is a row to take");
                (key, Some(value))
            } else {
                let (key, image) = self.images.next().expect("there is an image to take");
                (key.clone(), image.clone())
            };
            if order.is_le() {
                row = self.store.next(&mut self.tree)?;
            }

            if let Some(value) = taken {
                bytes += key.len() + value.len();
                rows.push_back((key.clone(), value));
            }
            last = Some(key);
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        Ok(last)
    }
}

fn compare(left: &IVec, right: &IVec, direction: Direction) -> Ordering {
    match direction {
        Direction::Forward => left.cmp(right),
        Direction::Reverse => right.cmp(left),
    }
}
