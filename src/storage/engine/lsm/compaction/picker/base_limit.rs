//! Fits the size limit of an engine's base level to its level 0 merges.
//!
//! Every level 0 merge rewrites the base level. Engines that share a memtable budget have small
//! flushes, so a fixed limit would make them rewrite many old bytes for each new byte.
//!
//! The limit decides only how many levels are used, and not their targets. Lowering it adds an
//! empty level, and only a level 0 compaction raises it, so it never causes work in an idle tree.

use std::sync::atomic::{AtomicU64, Ordering};

use super::shape::Shape;
use super::{CompactionPlan, PickerOptions};
use crate::engine::lsm::version::{LEVELS, Version, VersionEdit};

/// The base level may hold this many level 0 merges. Beyond that, another level writes less.
const MERGES_PER_BASE: u64 = 4;

/// The configured limit is halved at most this many times, because each level slows down scans.
const HALVINGS_MAX: u32 = 3;

/// Each merge lowers the limit by at most one part in this many, so that a few small flushes do not
/// add a level.
const DECAY_PARTS: u64 = 4;

/// An engine's current value for [`PickerOptions::base_bytes`]. It is not stored on disk.
#[derive(Debug)]
pub(crate) struct BaseLimit {
    configured: PickerOptions,
    bytes: AtomicU64,
}

impl BaseLimit {
    /// Starts with a limit that is low enough to keep all levels of `version` in use.
    pub(crate) fn new(version: &Version, configured: PickerOptions) -> Self {
        let keeps_levels = |&base_bytes: &u64| {
            let shape = Shape::of(version, &PickerOptions { base_bytes, ..configured });
            (1..LEVELS)
                .all(|level| version.level(level).is_empty() || shape.target_bytes(level) > 0)
        };
        let mut limits = (0..=HALVINGS_MAX).map(|halvings| configured.base_bytes >> halvings);
        let bytes = limits.find(keeps_levels).unwrap_or(configured.base_bytes);
        Self { configured, bytes: AtomicU64::new(bytes) }
    }

    /// Returns the configured options with the current limit.
    pub(crate) fn options(&self) -> PickerOptions {
        PickerOptions { base_bytes: self.bytes.load(Ordering::Relaxed), ..self.configured }
    }

    /// Adjusts the limit if `plan`, which resulted in `edit`, took tables out of level 0. Only one
    /// such compaction runs at a time.
    pub(crate) fn record(&self, plan: &CompactionPlan, edit: &VersionEdit) {
        let Some(input) = plan.inputs().iter().find(|input| input.level == 0) else { return };

        // Level 0 is uncompressed, so apply the compression ratio of the outputs.
        let outputs =
            edit.added.iter().filter(|added| added.level > 0).map(|added| &added.metadata);
        let stored: u64 = outputs.clone().map(|table| table.size_bytes).sum();
        let raw: u64 = outputs.map(|table| table.properties.raw_bytes()).sum();
        let Some(permille) = (1000 * stored).checked_div(raw) else { return };
        let input_bytes: u64 = input.tables.iter().map(|table| table.size_bytes()).sum();
        let merged_bytes = input_bytes * permille.min(1000) / 1000;

        let previous = self.bytes.load(Ordering::Relaxed);
        let wanted = (MERGES_PER_BASE * merged_bytes).max(previous - previous / DECAY_PARTS);
        let bytes_max = self.configured.base_bytes;
        self.bytes.store(wanted.clamp(bytes_max >> HALVINGS_MAX, bytes_max), Ordering::Relaxed);
    }
}
