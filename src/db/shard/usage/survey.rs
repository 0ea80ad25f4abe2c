//! Measures the folders of one replica by adaptive stratified sampling.
//!
//! A range that fits the allowance is counted. Otherwise its first rows are counted, and the rest is
//! a stratum whose size is estimated. The largest stratum is split repeatedly, at the first byte in
//! which its keys differ, which isolates a large folder in a few dozen steps wherever it sorts.
//!
//! The engine's statistics include dead rows. The counted rows give the share of live rows for each
//! stratum (ratio estimation). An engine without statistics is skip-scanned first.

use std::collections::BTreeMap;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::{Direction, KeyRange, RangeSize, Reader, Step};
use kvstore_storage::util::caching::without_caching;

use super::report::{Folder, REPORT_BYTES_MAX, Size, UsageReport};
use super::work::{Allowance, SEEK_WORK, scale, scan_work};
use super::{UsageQuery, rows_end};
use crate::state_machine::record::{StoredDocument, document_key};

/// The work of counting the sample before a stratum.
const SAMPLE_WORK: u64 = 64;

/// A stratum with at most this much work is counted, because a split would cost as much.
const SMALL_WORK: u64 = 10 * SEEK_WORK;

/// A count checks its speed after this fraction of its allowance.
const TRIAL_DIVISOR: u64 = 6;

/// The work of adding a folder to the report.
const FOLDER_WORK: u64 = 4;

/// The typical work of estimating a large range in an engine without statistics.
const SAMPLED_ESTIMATE_WORK: u64 = 20_000;

/// The skip scan estimates a folder that fills a step of this much work.
const SKIP_STEP_WORK: u64 = 4_000;

/// A scan checks its allowance after this many dead rows.
const SKIPS_MAX: u64 = 128;

/// Lowers the priority of a stratum within one folder, because splitting it reveals no folder.
const ONE_FOLDER_DIVISOR: u64 = 8;

/// The counted rows at the start of a range.
#[derive(Default)]
struct Sample {
    size: Size,
    /// The bytes of the live rows, which have a header besides the key and the value.
    row_bytes: u64,
    /// The first live row, if `size` has keys.
    first: Vec<u8>,
    /// The start of the uncounted rows.
    next: Vec<u8>,
    has_folders: bool,
}

/// A range of uncounted rows.
struct Stratum {
    first: Vec<u8>,
    last: Vec<u8>,
    size: Size,
    /// The estimated work of counting the rows.
    work: u64,
    /// True if neither the sample nor the bounds are in a folder.
    is_direct: bool,
}

/// The measurement of one replica.
pub(super) struct Survey<'a> {
    reader: &'a dyn Reader,
    query: &'a UsageQuery,
    allowance: &'a mut Allowance,
    /// Ordered by priority, and then by the work spent before each, which is unique.
    strata: BTreeMap<(u64, u64), Stratum>,
    report: UsageReport,
    /// The growth of the report since its last compaction.
    added_bytes: usize,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        reader: &'a dyn Reader,
        query: &'a UsageQuery,
        allowance: &'a mut Allowance,
    ) -> Self {
        let report = UsageReport::default();
        Self { reader, query, allowance, strata: BTreeMap::new(), report, added_bytes: 0 }
    }

    /// Measures the rows from `start` to `end`. Counting them would take about `work`.
    pub(super) fn run(mut self, start: &[u8], end: &[u8], work: u64) -> Result<UsageReport> {
        // A count leaves a reserve for estimates, because `work` may be too low.
        let counting = self.allowance.share(2, 3);
        if !self.reader.has_size_statistics() {
            self.skip_scan(start.to_vec(), end, counting)?;
        } else if work <= SMALL_WORK / 2 {
            self.visit(start, end, SMALL_WORK)?;
        } else if work > counting.left() {
            self.visit(start, end, SAMPLE_WORK)?;
        } else if let Some(next) = without_caching(|| self.try_count(start, end, work, counting))? {
            self.visit(&next, end, SAMPLE_WORK)?;
        }

        while !self.allowance.is_exhausted()
            && let Some((_, stratum)) = self.strata.pop_last()
        {
            self.refine(&stratum)?;
        }

        for stratum in std::mem::take(&mut self.strata).into_values() {
            match self.common_folder(&stratum.first, &stratum.last) {
                None if !stratum.is_direct => self.report.other.add(stratum.size),
                folder => _ = self.add(folder, stratum.size),
            }
        }

        self.report.compact();
        for folder in &mut self.report.folders {
            folder.peak_bytes = folder.size.bytes;
        }
        Ok(self.report)
    }

    /// Counts a range, and returns the start of any rows that are left. Stops early if the first rows
    /// show that `work` would take too long.
    fn try_count(
        &mut self,
        start: &[u8],
        end: &[u8],
        work: u64,
        mut limit: Allowance,
    ) -> Result<Option<Vec<u8>>> {
        let before = self.allowance.spent();
        let Some(trial) = self.count(start, end, limit.share(1, TRIAL_DIVISOR))? else {
            return Ok(None);
        };

        limit.spend(self.allowance.spent() - before);
        if work > limit.spent() * TRIAL_DIVISOR {
            return Ok(Some(trial.next));
        }
        Ok(self.count(&trial.next, end, limit)?.map(|sample| sample.next))
    }

    /// Counts small folders in key order, and estimates and skips the large ones.
    fn skip_scan(&mut self, mut start: Vec<u8>, end: &[u8], mut limit: Allowance) -> Result<()> {
        loop {
            let before = self.allowance.spent();
            let step = Allowance::of_work(SKIP_STEP_WORK);
            let Some(sample) = self.count(&start, end, step)? else { return Ok(()) };

            if let Some(folder) = self.common_folder(&sample.first, &sample.next) {
                start = rows_end(folder);
                self.estimate(sample, &start)?;
            } else {
                start = sample.next;
            }

            limit.spend(self.allowance.spent() - before);
            if limit.is_exhausted() {
                break;
            }
        }

        // Sampling can miss any of the remaining folders, but the last one takes only a seek to find.
        let Some(last) = self.last_row(&start, end)? else { return Ok(()) };
        let last_folder = self.query.folder_of(&last).map(document_key);
        let middle = last_folder.as_deref().unwrap_or_default().max(start.as_slice());
        self.visit(&start, middle, SAMPLE_WORK)?;
        self.visit(middle, end, SAMPLE_WORK)
    }

    /// Counts a small stratum, or splits a large one. A split between folders divides no folder.
    fn refine(&mut self, stratum: &Stratum) -> Result<()> {
        let Stratum { first, last, work, .. } = stratum;
        let end = successor(last);

        let is_sampled = !self.reader.has_size_statistics();
        let small = if is_sampled { 2 * SAMPLED_ESTIMATE_WORK } else { SMALL_WORK };
        if *work <= small || first == last {
            return self.visit(first, &end, 2 * small);
        }

        let shared = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let mut middle = last[..=shared].to_vec();
        if let Some(low) = first.get(shared) {
            middle[shared] = low.midpoint(last[shared]) + 1;
        }
        self.visit(first, &middle, SAMPLE_WORK)?;
        self.visit(&middle, &end, SAMPLE_WORK)
    }

    /// Spends `work` on counting the first rows of a range, and estimates the rest.
    fn visit(&mut self, start: &[u8], end: &[u8], work: u64) -> Result<()> {
        let sample = self.count(start, end, Allowance::of_work(work))?;
        sample.map_or(Ok(()), |sample| self.estimate(sample, end))
    }

    /// Adds rows to the report until `limit` is exhausted. Returns `None` if no rows are left.
    fn count(&mut self, start: &[u8], end: &[u8], mut limit: Allowance) -> Result<Option<Sample>> {
        let reader = self.reader;
        let mut scan = reader.scan(KeyRange::new(start, Some(end)), Direction::Forward)?;
        let mut sample = Sample::default();
        let mut skipped = 0;

        let next = loop {
            match scan.step(SKIPS_MAX)? {
                Step::End => break None,
                Step::Paused(row) if limit.is_exhausted() => break Some(row.to_vec()),
                Step::Paused(_) => limit.spend(1),
                Step::Entry(entry) if sample.size.keys > 0 && limit.is_exhausted() => {
                    break Some(entry.key.to_vec());
                }
                Step::Entry(entry) => {
                    let size = size_of_row(entry.key, entry.value)?;
                    let folder = self.query.folder_of(entry.key);
                    if sample.size.keys == 0 {
                        sample.first = entry.key.to_vec();
                    }
                    sample.size.add(size);
                    sample.row_bytes += (entry.key.len() + entry.value.len()) as u64;
                    sample.has_folders |= folder.is_some();

                    limit.spend(self.add(folder, size));
                    limit.spend(scan_work(RangeSize { entries: 1, bytes: size.bytes }));
                }
            }

            limit.spend(scan.skipped() - skipped);
            skipped = scan.skipped();
        };

        self.allowance.spend(SEEK_WORK + limit.spent() + scan.skipped() - skipped);
        Ok(next.map(|next| Sample { next, ..sample }))
    }

    /// Adds the stratum between `sample` and `end`.
    fn estimate(&mut self, sample: Sample, end: &[u8]) -> Result<()> {
        let Some(last) = self.last_row(&sample.next, end)? else { return Ok(()) };
        let stored = self.stored_size(&sample.next, &successor(&last))?;
        let size = if sample.size.keys == 0 {
            Size { is_estimate: true, ..Size::default() }
        } else {
            sample.extrapolate(self.stored_size(&sample.first, &sample.next)?, stored)
        };

        // Seeks among large values read several of them. The charge for the keys bounds the memory
        // of the strata.
        let first = sample.next;
        let bytes = scale(sample.size.bytes, 4, sample.size.keys);
        self.allowance.spend(scan_work(RangeSize { entries: 1, bytes }));
        self.allowance.spend((first.len() + last.len()) as u64);

        let is_one_folder = self.common_folder(&first, &last).is_some();
        let priority = if is_one_folder { stored.bytes / ONE_FOLDER_DIVISOR } else { stored.bytes };
        let is_direct = !sample.has_folders
            && [&first, &last].iter().all(|row| self.query.folder_of(row).is_none());
        let stratum = Stratum { first, last, size, work: scan_work(stored), is_direct };
        self.strata.insert((priority, self.allowance.spent()), stratum);
        Ok(())
    }

    /// Returns a row of the range after which all rows are dead, or `None` if the range has no keys.
    fn last_row(&mut self, start: &[u8], end: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut scan = self.reader.scan(KeyRange::new(start, Some(end)), Direction::Reverse)?;
        let last = match scan.step(SKIPS_MAX)? {
            Step::Entry(entry) => Some(entry.key.to_vec()),
            Step::Paused(row) => Some(row.to_vec()),
            Step::End => None,
        };

        self.allowance.spend(SEEK_WORK + scan.skipped());
        Ok(last.filter(|last| last.as_slice() >= start))
    }

    fn stored_size(&mut self, start: &[u8], end: &[u8]) -> Result<RangeSize> {
        let size = self.reader.approximate_uncompressed_size(KeyRange::new(start, Some(end)))?;
        self.allowance.spend(SEEK_WORK);
        if !self.reader.has_size_statistics() {
            let rows = size.entries.min(SAMPLED_ESTIMATE_WORK);
            self.allowance.spend(scale(scan_work(size), rows, size.entries));
        }
        Ok(size)
    }

    fn common_folder<'r>(&self, first: &'r [u8], last: &[u8]) -> Option<&'r [u8]> {
        self.query.folder_of(first).filter(|folder| self.query.folder_of(last) == Some(*folder))
    }

    /// Adds keys to a folder or to the direct keys, and returns the work of doing so.
    fn add(&mut self, folder: Option<&[u8]>, size: Size) -> u64 {
        let Some(prefix) = folder else {
            self.report.direct.add(size);
            return 0;
        };
        if let Some(last) = self.report.folders.last_mut().filter(|last| last.prefix == prefix) {
            last.size.add(size);
            return 0;
        }

        if self.added_bytes > REPORT_BYTES_MAX {
            self.report.compact();
            self.added_bytes = 0;
        }
        let folder = Folder::new(prefix, size);
        self.added_bytes += folder.memory_bytes();
        self.report.folders.push(folder);
        FOLDER_WORK
    }
}

impl Sample {
    /// Estimates the live size of the rows `stored`, given that the sample's live and dead rows have
    /// the size `sampled`.
    fn extrapolate(&self, sampled: RangeSize, stored: RangeSize) -> Size {
        let live = self.size;
        let keys = scale(stored.entries, live.keys, sampled.entries.max(live.keys));
        let row_bytes = scale(stored.bytes, self.row_bytes, sampled.bytes.max(self.row_bytes));
        let header_bytes = scale(self.row_bytes - live.bytes, keys, live.keys);

        Size { keys, bytes: row_bytes.saturating_sub(header_bytes), is_estimate: true }
    }
}

fn size_of_row(row: &[u8], value: &[u8]) -> Result<Size> {
    let malformed = || Error::new(Reason::Corruption, "a stored document is malformed");
    let document = StoredDocument::decode(value).ok_or_else(malformed)?;
    let bytes = row.len() - 1 + document.content_bytes();
    Ok(Size { keys: 1, bytes: bytes as u64, is_estimate: false })
}

fn successor(row: &[u8]) -> Vec<u8> {
    [row, &[0]].concat()
}
