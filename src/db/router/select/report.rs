//! How a page was read, for `explain` and for the metrics.

use std::collections::BTreeSet;

use crate::router::plan::{AccessPath, Planner};
use crate::shard::Meter;

/// How the shards of a page were read. A shard counts for the path on which it ended the page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanReport {
    /// The names of the indexes that were used.
    pub indexes: BTreeSet<String>,
    /// The ids of the indexes that this node has used. They are not sent to peers.
    pub index_ids: Vec<u64>,
    pub shards: u32,
    /// The number of shards that used no index.
    pub scanned_shards: u32,
    /// Why one of those shards used no index, followed by any remark on `advice`.
    pub scan_reason: String,
    /// The command that creates an index for that shard, or empty if no index would help.
    pub advice: String,
    /// The number of documents, including those of probes.
    pub rows_examined: u64,
    /// The number of index entries, including those of probes.
    pub entries_examined: u64,
    /// The number of deleted, expired and overwritten rows.
    pub rows_skipped: u64,
}

impl ScanReport {
    /// Starts the report of a page whose scans have all ended.
    pub(super) fn of_work(meter: &Meter) -> Self {
        Self {
            rows_examined: meter.documents(),
            entries_examined: meter.entries(),
            rows_skipped: meter.skipped(),
            ..Self::default()
        }
    }

    /// Adds a shard that has read `path`, or else the key range.
    pub(super) fn add_shard(&mut self, planner: Planner<'_>, path: Option<&AccessPath<'_>>) {
        let explain = planner.selection.explain;
        self.shards += 1;
        self.scanned_shards += u32::from(path.is_none());

        match path.map(|path| path.index) {
            Some(index) if !self.index_ids.contains(&index.id) => {
                self.index_ids.push(index.id);
                self.indexes.extend(explain.then(|| index.definition.name().to_owned()));
            }
            None if explain && self.scanned_shards == 1 => self.explain_scan(planner),
            _ => {}
        }
    }

    fn explain_scan(&mut self, planner: Planner<'_>) {
        self.scan_reason = planner.scan_reason();
        let Some(advice) = planner.advice() else { return };

        self.advice = advice.command;
        if let Some(remark) = advice.remark {
            self.scan_reason.push_str("; ");
            self.scan_reason.push_str(&remark);
        }
    }

    /// Adds the report of other shards.
    pub(crate) fn add(&mut self, other: Self) {
        self.indexes.extend(other.indexes);
        self.shards = self.shards.saturating_add(other.shards);
        self.scanned_shards = self.scanned_shards.saturating_add(other.scanned_shards);
        self.rows_examined = self.rows_examined.saturating_add(other.rows_examined);
        self.entries_examined = self.entries_examined.saturating_add(other.entries_examined);
        self.rows_skipped = self.rows_skipped.saturating_add(other.rows_skipped);
        if self.scan_reason.is_empty() {
            self.scan_reason = other.scan_reason;
            self.advice = other.advice;
        }
    }
}
