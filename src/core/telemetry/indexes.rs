//! Metrics of filtered reads and of index builds.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, Opts};

/// The values of the label `source`.
const SOURCES: [&str; 2] = ["scan", "index"];

/// A node's counters for secondary indexes.
pub struct IndexMetrics {
    pages: IntCounterVec,
    rows: IntCounterVec,
    /// The series of `pages` and `rows`, in the order of [`SOURCES`].
    series: [(IntCounter, IntCounter); 2],
    entries: IntCounter,
    skipped: IntCounter,
    /// Existing documents that this node has indexed as a shard's leader.
    pub backfilled: IntCounter,
}

impl Default for IndexMetrics {
    fn default() -> Self {
        let valid = "the name is valid";
        let by_source = |name, help| IntCounterVec::new(Opts::new(name, help), &["source"]);

        let help = "Pages of filtered or ordered reads that this node has read from its replicas, by source (index or scan)";
        let pages = by_source("kvstore_query_pages_total", help).expect(valid);
        let help = "Documents that this node has examined for filtered or ordered reads, by source";
        let rows = by_source("kvstore_query_rows_examined_total", help).expect(valid);
        let series =
            SOURCES.map(|it| (pages.with_label_values(&[it]), rows.with_label_values(&[it])));

        let help = "Index entries that this node has examined for filtered or ordered reads, including those read to choose a plan";
        let entries = IntCounter::new("kvstore_query_entries_examined_total", help).expect(valid);
        let help = "Deleted, expired or overwritten rows that this node has skipped in filtered or ordered reads";
        let skipped = IntCounter::new("kvstore_query_rows_skipped_total", help).expect(valid);

        let help = "Existing documents that index builds have processed in the shards that this node leads";
        let backfilled = IntCounter::new("kvstore_index_backfilled_documents_total", help);
        Self { pages, rows, series, entries, skipped, backfilled: backfilled.expect(valid) }
    }
}

impl IndexMetrics {
    /// Counts a page. `is_indexed` is true if all of its shards used an index.
    pub fn count_page(&self, is_indexed: bool, rows_examined: u64) {
        let (pages, rows) = &self.series[usize::from(is_indexed)];
        pages.inc();
        rows.inc_by(rows_examined);
    }

    pub(super) fn collectors(&self) -> [Box<dyn Collector>; 5] {
        [
            Box::new(self.pages.clone()),
            Box::new(self.rows.clone()),
            Box::new(self.entries.clone()),
            Box::new(self.skipped.clone()),
            Box::new(self.backfilled.clone()),
        ]
    }

    /// Counts the rows other than documents that a page has read.
    pub fn count_overhead(&self, entries_examined: u64, rows_skipped: u64) {
        self.entries.inc_by(entries_examined);
        self.skipped.inc_by(rows_skipped);
    }
}
