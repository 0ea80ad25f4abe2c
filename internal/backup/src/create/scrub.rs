//! Scrubbing of the SSTables that an incremental backup reuses.
//!
//! Reading all of them would make every backup as expensive as a full one. A large backup therefore
//! verifies a random sample, and the remaining SSTables only if the sample has a corrupt one.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt as _};

use super::FILES_MAX;
use crate::Progress;
use crate::error::{Error, Reason, Result};
use crate::manifest::BackupManifest;
use crate::raft::blocking::blocking;
use crate::storage::check_table;
use crate::target::{BackupTarget, StoredFile, scratch};

/// The minimum size of a sample. Up to this size, all reused SSTables are verified.
const SAMPLE_BYTES_MIN: u64 = 256 << 20;

/// A sample has at least the reused bytes divided by this number.
const SAMPLE_DIVISOR: u64 = 16;

#[derive(PartialEq, Eq)]
struct ReusedTable {
    path: String,
    uid: u64,
    bytes: u64,
}

/// Verifies SSTables of `manifest` that are `stored` already, and removes the corrupt ones from that
/// listing, so that they are uploaded again.
pub(super) async fn scrub(
    target: &BackupTarget,
    manifest: &BackupManifest,
    stored: &mut BTreeMap<String, StoredFile>,
    seed: u64,
    progress: &dyn Progress,
) {
    let mut sample = reused_tables(manifest, stored);
    let rest = keep_sample(&mut sample, seed);
    let mut has_corruption = false;

    for tables in [sample, rest] {
        let check = |table: ReusedTable| async move { (verify(target, &table).await, table.path) };
        let checks = stream::iter(tables).map(check).buffer_unordered(FILES_MAX);

        for (result, path) in checks.collect::<Vec<_>>().await {
            match result {
                Ok(()) => {}
                Err(error) if error.reason() == Reason::Corruption => {
                    progress.warn(&format!("replacing the corrupt file {}", target.show(&path)));
                    stored.remove(&path);
                    has_corruption = true;
                }
                Err(error) => progress.warn(&format!("cannot verify a reused file: {error}")),
            }
        }

        if !has_corruption {
            break;
        }
    }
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

async fn verify(target: &BackupTarget, table: &ReusedTable) -> Result<()> {
    // Let the backup renew its claims, because reading a local directory never yields.
    tokio::task::yield_now().await;

    let directory = scratch()?;
    let file = directory.path().join("table");
    target.fetch(&table.path, &file).await?;

    blocking(|| check_table(&*encryption::scratch_file_system(), &file, table.uid))
        .map_err(|error| Error::new(Reason::Corruption, error.to_string()))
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
