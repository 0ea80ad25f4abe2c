//! Leveled compaction: rewrites tables to bound read amplification, and to reclaim the space of
//! entries that no reader can see.
//!
//! | module | purpose |
//! |---|---|
//! | [`picker`] | chooses the tables to compact; no I/O |
//! | [`rules`] | decides which versions of a key may be dropped; no I/O |
//! | [`job`] | merges tables into new ones |
//! | [`garbage`] | finds the entries of a table that newer tables shadow |
//! | [`pacer`] | throttles writes before compaction falls too far behind |
//!
//! The engine drives these parts: it calls the picker, runs the plan, commits the edit to the
//! manifest and installs the new version.

pub(crate) mod garbage;
pub(crate) mod job;
pub(crate) mod pacer;
pub(crate) mod picker;
pub(crate) mod rules;

use super::table::Fragment;
use super::version::Version;
use crate::engine::Result;

/// Returns all range deletions of a version, as sorted runs of fragments: one run per level 0
/// table, and one per deeper level. Opens the tables that contain range deletions.
pub(crate) fn range_deletions(version: &Version) -> Result<Vec<Vec<Fragment>>> {
    let mut runs = Vec::new();
    for (number, level) in version.levels().iter().enumerate() {
        let mut run = Vec::new();
        for table in level.tables().iter().filter(|table| table.properties().range_deletions > 0) {
            run.extend_from_slice(table.table()?.range_deletions().fragments());
            if number == 0 {
                runs.push(std::mem::take(&mut run));
            }
        }
        runs.push(run);
    }
    runs.retain(|run| !run.is_empty());
    Ok(runs)
}
