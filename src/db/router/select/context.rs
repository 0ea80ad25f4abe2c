//! What all parts of the executor share while they read one shard for one page.

use crate::router::plan::AccessPath;
use crate::router::query::{PageLimits, Query};
use crate::router::selection::Selection;
use crate::shard::{DOCUMENT_COST, Meter, SEEK_COST, ShardReader};

/// The work that a short page may do on a runtime thread.
const SHORT: Work = Work { cost: SHORT_DOCUMENTS as u64 * (DOCUMENT_COST + 1), bytes: 256 << 10 };

/// The number of documents that fit into [`SHORT`].
pub(super) const SHORT_DOCUMENTS: usize = 128;

/// The further cost that a short page may have for each shard.
const SHORT_COST_PER_SHARD: u64 = 4 * SEEK_COST;

/// One shard's part of a page.
pub(super) struct Context<'a> {
    pub(super) reader: &'a ShardReader,
    /// The usable paths, with the most promising first.
    pub(super) paths: &'a [AccessPath<'a>],
    pub(super) query: &'a Query,
    pub(super) selection: &'a Selection,
    pub(super) limits: PageLimits,
    /// The work of all shards.
    pub(super) meter: &'a Meter,
    /// The number of shards that this node reads.
    pub(super) shards: usize,
    /// True if the page is abandoned unless it takes little work.
    pub(super) is_short: bool,
    /// [`Selection::text_bytes`].
    pub(super) text_bytes: usize,
}

/// An amount of examined data.
#[derive(Clone, Copy, Default)]
pub(super) struct Work {
    pub(super) cost: u64,
    /// The parsed bytes. A document counts once for each test and field.
    pub(super) bytes: u64,
}

impl Context<'_> {
    /// True if matches are needed only as keys, which an entry can provide.
    pub(super) const fn is_count(&self) -> bool {
        self.selection.is_count && self.query.keys_only()
    }

    /// True if the merge counts matches instead of listing them. A number cannot be cut at the key
    /// where another node's page ends, so that needs all shards on this node.
    pub(super) const fn merge_tallies(&self) -> bool {
        let can_tally = self.is_count() || self.selection.aggregation.is_some();
        can_tally && self.selection.may_tally && self.selection.is_single_node
    }

    /// Returns the cost after which the page ends.
    pub(super) const fn page_cost_max(&self) -> u64 {
        self.selection.rows_max as u64 * DOCUMENT_COST
    }

    /// Returns the cost at which a short page is abandoned.
    pub(super) const fn short_cost_max(&self) -> u64 {
        SHORT.cost + self.shards as u64 * SHORT_COST_PER_SHARD
    }

    /// Returns the work of all shards so far.
    pub(super) fn work(&self) -> Work {
        let documents = self.meter.document_bytes() * self.selection.passes() as u64;
        let operands = self.meter.documents() * self.text_bytes as u64;
        Work { cost: self.meter.cost(), bytes: documents + operands }
    }

    /// True if this is a short page that has done too much work.
    #[inline]
    pub(super) fn must_abandon(&self) -> bool {
        !self.can_afford(0)
    }

    /// False if a further `cost` is too much for a short page.
    #[inline]
    pub(super) fn can_afford(&self, cost: u64) -> bool {
        let cost_max = self.short_cost_max().saturating_sub(cost);
        !self.is_short || !self.work().reaches(Work { cost: cost_max, ..SHORT })
    }
}

impl Work {
    pub(super) const fn reaches(self, limit: Self) -> bool {
        self.cost >= limit.cost || self.bytes >= limit.bytes
    }

    pub(super) const fn since(self, earlier: Self) -> Self {
        Self { cost: self.cost - earlier.cost, bytes: self.bytes - earlier.bytes }
    }

    pub(super) const fn add(&mut self, other: Self) {
        self.cost += other.cost;
        self.bytes += other.bytes;
    }
}
