//! Scrubbing of the SSTables that an incremental backup reuses.
//!
//! Reading all of them would make every backup as expensive as a full one. A large backup therefore
//! verifies a random sample, and the remaining SSTables only if the sample has a corrupt one. It
//! reads one byte of every SSTable, because a lifecycle rule may have archived any of them.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt as _};
use kvstore_core::error::{Error, Reason, Result};

use super::FILES_MAX;
use crate::Progress;
use crate::manifest::BackupManifest;
use crate::prepared::check_file;
use crate::target::{BackupTarget, Fault, StoredFile};

/// Maximum concurrent reads of a first byte.
const PROBES_MAX: usize = 16;

/// The minimum size of a sample. Up to this size, all reused SSTables are verified.
const SAMPLE_BYTES_MIN: u64 = 256 << 20;

/// A sample has at least the reused bytes divided by this number.
const SAMPLE_DIVISOR: u64 = 16;

/// How much of an SSTable is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    FirstByte,
    Contents,
}

#[derive(PartialEq, Eq)]
struct ReusedTable {
    path: String,
    uid: u64,
    bytes: u64,
}

/// Checks the SSTables of `manifest` that are `stored` already, and removes the corrupt and the
/// unreadable ones from that listing, so that they are uploaded again. Fails during an outage.
pub(super) async fn scrub(
    target: &BackupTarget,
    manifest: &BackupManifest,
    stored: &mut BTreeMap<String, StoredFile>,
    seed: u64,
    progress: &dyn Progress,
) -> Result<()> {
    let mut failures = check_all(target, reused_tables(manifest, stored), Check::FirstByte).await?;
    stored.retain(|path, _| !failures.contains_key(path));

    let mut sample = reused_tables(manifest, stored);
    let rest = keep_sample(&mut sample, seed);
    failures.extend(check_all(target, sample, Check::Contents).await?);
    if failures.values().any(|error| error.reason() == Reason::Corruption) {
        failures.extend(check_all(target, rest, Check::Contents).await?);
    }
    stored.retain(|path, _| !failures.contains_key(path));

    let (corrupt, unreadable): (Vec<_>, Vec<_>) =
        failures.iter().partition(|(_, error)| error.reason() == Reason::Corruption);
    for (path, _) in corrupt {
        progress.warn(&format!("replacing the corrupt file {}", target.show(path)));
    }
    if let Some((path, _)) = unreadable.first() {
        progress.warn(&format!(
            "uploading archived or unreadable files again ({} in all), such as {}",
            unreadable.len(),
            target.show(path)
        ));
    }
    Ok(())
}

/// Returns the error of each table that fails `check`, by its path.
async fn check_all(
    target: &BackupTarget,
    tables: Vec<ReusedTable>,
    check: Check,
) -> Result<BTreeMap<String, Error>> {
    let run = |table: ReusedTable| async move {
        // Let the backup renew its claims, because reading a local directory never yields.
        tokio::task::yield_now().await;
        let result = match check {
            Check::FirstByte => target.check_readable(&table.path).await,
            Check::Contents => check_file(target, &table.path, table.uid).await,
        };
        (table.path, result)
    };
    let concurrency = if check == Check::FirstByte { PROBES_MAX } else { FILES_MAX };
    let mut results = stream::iter(tables).map(run).buffer_unordered(concurrency);

    let mut failures = BTreeMap::new();
    while let Some((path, result)) = results.next().await {
        match result {
            Ok(()) => {}
            Err(error) if Fault::Outage.caused(&error) => return Err(error),
            Err(error) => drop(failures.insert(path, error)),
        }
    }
    Ok(failures)
}

fn reused_tables(
    manifest: &BackupManifest,
    stored: &BTreeMap<String, StoredFile>,
) -> Vec<ReusedTable> {
    let files = manifest.shards.iter().flat_map(|shard| &shard.files);
    // The path of an SSTable depends on neither the backup nor the shard.
    let tables = files.filter_map(|file| {
        Some(ReusedTable { uid: file.uid?, path: file.path("", 0), bytes: file.bytes })
    });
    tables.filter(|it| stored.get(&it.path).is_some_and(|file| file.bytes == it.bytes)).collect()
}

/// Reduces `tables` to the sample that `seed` selects, and returns the remaining tables.
fn keep_sample(tables: &mut Vec<ReusedTable>, seed: u64) -> Vec<ReusedTable> {
    tables.sort_unstable_by_key(|table| table.uid ^ seed);
    tables.dedup();

    let total: u64 = tables.iter().map(|table| table.bytes).sum();
    let mut budget = SAMPLE_BYTES_MIN.max(total / SAMPLE_DIVISOR);
    let mut count = 0;
    while count < tables.len() && budget > 0 {
        budget = budget.saturating_sub(tables[count].bytes);
        count += 1;
    }
    tables.split_off(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_bounded_and_depends_on_the_seed() {
        for (count, sampled) in [(3, 3), (20, 4), (160, 10)] {
            for seed in 0..count {
                let table = |uid| ReusedTable { path: String::new(), uid, bytes: 64 << 20 };
                let mut tables: Vec<_> = (0..count).map(table).collect();

                keep_sample(&mut tables, seed);

                assert_eq!((tables.len(), tables[0].uid), (sampled, seed));
            }
        }
    }
}
