//! The reads of a query: metered scans of index entries and documents, and document lookups.

use std::ops::Range;
use std::sync::Arc;

use kvstore_core::error::Result;
use kvstore_storage::engine::{Direction, EntryRef, KeyRange, Reader, Scan, Step};

use super::meter::{Meter, SEEK_COST};
use super::{DocumentScan, ScannedDocument, ShardReader, Source, scanned};
use crate::state_machine::indexes::ShardCatalog;
use crate::state_machine::indexes::rows::CATALOG;
use crate::state_machine::locks::ResolvedIntent;
use crate::state_machine::record::{DOCUMENTS_END, RowKey, document_key};

/// The number of dead rows after which a scan pauses, so that the query can check its budget.
const SKIPS_MAX: u64 = 64;

/// The number of lookups after which a [`DocumentFetcher`] first tries a scan.
const FIRST_SCAN_AFTER: u64 = 64;

/// The number of steps of a scan that cost as much as a lookup.
const LOOKUP_STEPS: u64 = 2;

/// The most steps that a [`DocumentFetcher`] saves up for a gap between two documents.
const SAVED_STEPS_MAX: u64 = 16;

/// The largest unwanted document that a [`DocumentFetcher`] passes without returning to lookups.
const PASSED_BYTES_MAX: usize = 8 << 10;

/// The cost of estimating a range's size from the engine's statistics, and by sampling the range.
const ESTIMATE_COST: u64 = 4 * SEEK_COST;
const SAMPLING_COST: u64 = 32 << 10;

/// A scan that counts its work, and does a bounded amount of it in each step.
pub(crate) struct MeteredScan<'a> {
    reader: &'a ShardReader,
    rows: Box<dyn Scan + 'a>,
    meter: &'a Meter,
    /// The dead rows that `meter` has counted.
    skipped: u64,
}

/// The result of one step of a scan.
pub(crate) enum ScannedRow<'a, T> {
    Live(T),
    /// The key of a deleted, expired or overwritten row, up to which the scan has advanced.
    Dead(&'a [u8]),
}

/// Reads the documents to which index entries point.
///
/// If the keys are in order and close together, one scan replaces the lookups. An index that
/// matches most documents therefore costs little more than a scan of the key range.
pub(crate) struct DocumentFetcher<'a> {
    reader: &'a ShardReader,
    meter: &'a Meter,
    /// The range and the order of the keys, if they are requested in key order.
    key_order: Option<(KeyRange<'a>, Direction)>,
    scan: Option<Box<dyn Scan + 'a>>,
    /// The steps that `scan` may take before lookups would have been cheaper.
    saved_steps: u64,
    lookups: u64,
    /// The number of lookups at which to try a scan again.
    next_scan_at: u64,
    /// The key and the value of the current document's row.
    row_key: RowKey,
    row: Vec<u8>,
}

impl ShardReader {
    /// Returns the shard's indexes in the state that this reader sees.
    ///
    /// # Errors
    ///
    /// As [`Self::scan`].
    pub(crate) fn indexes(&self) -> Result<Arc<ShardCatalog>> {
        // Encoding a catalog is much cheaper than decoding one, which parses its pointers.
        if let Some(recent) = &self.recent_indexes {
            let expected = recent.encode();
            let mut is_current = false;
            self.rows().get_with(&CATALOG, &mut |row| is_current = row.value == expected)?;
            if is_current {
                return Ok(Arc::clone(recent));
            }
        }

        Ok(Arc::new(ShardCatalog::read(self.rows())?.unwrap_or_default()))
    }

    /// Starts a scan of index entries, or of [`document_rows`].
    pub(crate) fn scan_rows<'a>(
        &'a self,
        rows: &Range<RowKey>,
        direction: Direction,
        meter: &'a Meter,
    ) -> Result<MeteredScan<'a>> {
        meter.charge(SEEK_COST);
        let rows = self.rows().scan(key_range(rows), direction)?;
        Ok(MeteredScan { reader: self, rows, meter, skipped: 0 })
    }

    /// Estimates the number of `rows`, including the dead ones.
    pub(crate) fn estimate_rows(&self, rows: &Range<RowKey>) -> Result<u64> {
        if rows.is_empty() {
            return Ok(0);
        }
        Ok(self.rows().approximate_size(key_range(rows))?.entries)
    }

    /// Returns the cost of [`Self::estimate_rows`] for a large range.
    pub(crate) fn estimate_cost(&self) -> u64 {
        if self.rows().has_size_statistics() { ESTIMATE_COST } else { SAMPLING_COST }
    }

    /// True if the view has resolved write intents, so that [`Self::is_gone`] may be true.
    pub(crate) fn has_intents(&self) -> bool {
        self.resolved_intents().is_some_and(|intents| !intents.is_empty())
    }

    /// True if a committed transaction has overwritten or deleted the stored document of `key`.
    pub(crate) fn is_gone(&self, key: &[u8]) -> bool {
        let intent = self.resolved_intents().and_then(|all| all.get(str::from_utf8(key).ok()?));
        matches!(intent, Some(ResolvedIntent::Stored { .. } | ResolvedIntent::Removed))
    }

    /// Decodes and counts a document's row.
    #[inline]
    fn examine<'r>(
        &self,
        row: EntryRef<'r>,
        meter: &Meter,
    ) -> Result<ScannedRow<'r, ScannedDocument<'r>>> {
        let document = scanned(row, self.resolved_intents(), self.now)?;
        if document.is_gone {
            meter.count_skipped(1);
            return Ok(ScannedRow::Dead(document.key));
        }

        meter.count_document(document.key.len() + document.value_bytes());
        Ok(ScannedRow::Live(document))
    }

    fn rows(&self) -> &dyn Reader {
        match &self.source {
            Source::Engine(engine) => &**engine,
            Source::View(view) => view.reader(),
        }
    }
}

impl DocumentScan<'_> {
    /// As [`Self::next`], but pauses once the scan has stepped over `skips_max` dead rows in total.
    #[inline]
    pub(crate) fn step(
        &mut self,
        skips_max: u64,
    ) -> Result<Option<ScannedRow<'_, ScannedDocument<'_>>>> {
        let remaining = skips_max.saturating_sub(self.rows.skipped());
        Ok(match self.rows.step(remaining)? {
            Step::Entry(row) => Some(ScannedRow::Live(scanned(row, self.fates, self.now)?)),
            Step::Paused(row_key) => Some(ScannedRow::Dead(&row_key[1..])),
            Step::End => None,
        })
    }
}

impl MeteredScan<'_> {
    /// Returns the row key of the next index entry.
    #[inline]
    pub(crate) fn next_entry(&mut self) -> Result<Option<ScannedRow<'_, &[u8]>>> {
        self.count_skipped();
        Ok(match self.rows.step(SKIPS_MAX)? {
            Step::Entry(entry) => {
                self.meter.count_entry();
                Some(ScannedRow::Live(entry.key))
            }
            Step::Paused(row_key) => Some(ScannedRow::Dead(row_key)),
            Step::End => None,
        })
    }

    /// Returns the next document.
    #[inline]
    pub(crate) fn next_document(&mut self) -> Result<Option<ScannedRow<'_, ScannedDocument<'_>>>> {
        self.count_skipped();
        Ok(match self.rows.step(SKIPS_MAX)? {
            Step::Entry(row) => Some(self.reader.examine(row, self.meter)?),
            Step::Paused(row_key) => Some(ScannedRow::Dead(&row_key[1..])),
            Step::End => None,
        })
    }

    /// Counts the dead rows of the previous step, which cannot do so because its result borrows the scan.
    #[inline]
    fn count_skipped(&mut self) {
        let skipped = self.rows.skipped();
        self.meter.count_skipped(skipped.saturating_sub(self.skipped));
        self.skipped = skipped;
    }
}

impl Drop for MeteredScan<'_> {
    fn drop(&mut self) {
        self.count_skipped();
    }
}

impl<'a> DocumentFetcher<'a> {
    pub(crate) fn new(
        reader: &'a ShardReader,
        key_order: Option<(KeyRange<'a>, Direction)>,
        meter: &'a Meter,
    ) -> Self {
        debug_assert!(
            matches!(reader.source, Source::View(_)),
            "entries and documents must be read from one state"
        );

        Self {
            reader,
            meter,
            key_order,
            scan: None,
            saved_steps: 0,
            lookups: 0,
            next_scan_at: FIRST_SCAN_AFTER,
            row_key: RowKey::new(),
            row: Vec::new(),
        }
    }

    /// Returns the document of `key`, or `None` if the key has no row.
    pub(crate) fn fetch(
        &mut self,
        key: &[u8],
    ) -> Result<Option<ScannedRow<'_, ScannedDocument<'_>>>> {
        self.row_key = document_key(key);
        if self.lookups == self.next_scan_at {
            self.next_scan_at *= 2;
            self.start_scan()?;
        }

        let mut expiry = None;
        let mut copy = |row: EntryRef<'_>| {
            row.value.clone_into(&mut self.row);
            expiry = Some(row.expires_at);
        };

        self.saved_steps = SAVED_STEPS_MAX.min(self.saved_steps + LOOKUP_STEPS);
        while let Some(scan) = &mut self.scan {
            self.saved_steps -= 1;
            match scan.step(SAVED_STEPS_MAX)? {
                Step::Entry(row) if row.key == &self.row_key[..] => {
                    copy(row);
                    break;
                }
                Step::Entry(row) if self.saved_steps > 0 && row.value.len() <= PASSED_BYTES_MAX => {
                }
                _ => self.scan = None,
            }
        }

        if self.scan.is_none() {
            self.lookups += 1;
            self.reader.rows().get_with(&self.row_key, &mut copy)?;
        }

        let Some(expires_at) = expiry else { return Ok(None) };
        let row = EntryRef { key: &self.row_key, value: &self.row, expires_at };
        self.reader.examine(row, self.meter).map(Some)
    }

    /// Starts a scan at the current key.
    fn start_scan(&mut self) -> Result<()> {
        let Some((range, direction)) = self.key_order else { return Ok(()) };

        let mut rows = document_rows(range);
        match direction {
            Direction::Forward => rows.start.clone_from(&self.row_key),
            Direction::Reverse => rows.end = self.row_key.iter().copied().chain([0]).collect(),
        }

        self.scan = Some(self.reader.rows().scan(key_range(&rows), direction)?);
        self.saved_steps = LOOKUP_STEPS;
        Ok(())
    }
}

/// Returns the rows of the documents in `range`.
pub(crate) fn document_rows(range: KeyRange<'_>) -> Range<RowKey> {
    let end = range.end.map_or_else(|| RowKey::from(&DOCUMENTS_END), document_key);
    document_key(range.start)..end
}

fn key_range(rows: &Range<RowKey>) -> KeyRange<'_> {
    KeyRange::new(&rows.start, Some(&rows.end))
}
