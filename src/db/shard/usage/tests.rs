//! Compares measurements with the true sizes. `KVSTORE_SIM_SEED` selects other data.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::types::{Value, Version};
use kvstore_storage::engine::lsm::{LsmEnvironment, LsmOptions};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::engine::{Durability, Environment, StorageEngine, WriteBatch};
use kvstore_storage::util::fs::RealFileSystem;
use xxhash_rust::xxh64::xxh64;

use super::*;
use crate::state_machine::record::document_header;

/// Shards, and the true size of each folder.
struct Store {
    engines: Vec<Arc<dyn StorageEngine>>,
    truth: BTreeMap<String, Size>,
    has_key_groups: bool,
    seed: u64,
    _environment: Box<dyn Environment>,
    _directory: tempfile::TempDir,
}

impl Store {
    fn new(shards: usize, has_statistics: bool) -> Self {
        let seed = std::env::var("KVSTORE_SIM_SEED").map_or(1, |it| it.parse().expect("a seed"));
        println!("KVSTORE_SIM_SEED={seed}");

        let directory = tempfile::tempdir().expect("a directory");
        let environment: Box<dyn Environment> = if has_statistics {
            let options = LsmOptions { log: false, threads: 0, ..LsmOptions::new(seed) };
            let opened = LsmEnvironment::open(Arc::new(RealFileSystem), directory.path(), options);
            Box::new(opened.expect("opens"))
        } else {
            Box::new(MemoryEnvironment::new())
        };

        let open = |number| environment.open(&format!("shard-{number}")).expect("opens");
        Self {
            engines: (0..shards).map(open).collect(),
            truth: BTreeMap::new(),
            has_key_groups: false,
            seed,
            _environment: environment,
            _directory: directory,
        }
    }

    /// Writes the first `keys` keys of a folder, with values of about `bytes(number)` that compress
    /// well. `None` deletes the key.
    fn fill(&mut self, folder: &str, keys: u64, bytes: impl Fn(u64) -> Option<usize>) {
        let header = document_header(&Value::Raw(bytes::Bytes::new()), Version(1));
        let mut size = Size::default();
        for number in 0..keys {
            let key = format!("{folder}{number:06}");
            let group = if self.has_key_groups { folder } else { key.as_str() };
            let hash =
                |text: &str| usize::try_from(xxh64(text.as_bytes(), self.seed)).expect("fits");
            let row = document_key(key.as_bytes());

            let mut batch = WriteBatch::new();
            if let Some(bytes) = bytes(number) {
                let value = vec![0; bytes * (50 + hash(&key) % 101) / 100];
                batch.put(&[&row], &[&header, &value], None);
                size.keys += 1;
                size.bytes += (key.len() + value.len()) as u64;
            } else {
                batch.delete(&[&row]);
            }
            let engine = &self.engines[hash(group) % self.engines.len()];
            engine.write(&batch, Durability::None).expect("written");
        }
        self.truth.insert(folder.to_owned(), size);
    }

    fn compact(&self) {
        for engine in &self.engines {
            engine.flush().expect("flushed");
            engine.compact(KeyRange::ALL).expect("compacted");
        }
    }

    /// Runs both rounds as the router does, each with `work`.
    fn measure(&self, work: u64) -> UsageReport {
        let readers: Vec<_> = self.engines.iter().map(|it| it.as_ref() as &dyn Reader).collect();
        let run = |candidates| {
            let query = UsageQuery { prefix: "t/".to_owned(), delimiter: b'/', candidates };
            query.measure(&readers, Allowance::of_work(work)).expect("measured")
        };

        let mut report = run(Vec::new());
        let candidates = report.candidates(10);
        if !candidates.is_empty() {
            report.correct(&[run(candidates), UsageReport::default()]);
        }
        report.keep_largest(10);
        report
    }

    /// Checks the total and the `largest` folders within `percent`, and all unmarked sizes exactly.
    fn check(&self, report: &UsageReport, largest: &[&str], percent: u64) {
        let compare = |name: &str, size: Size, truth: Size, percent: u64| {
            println!("{name:.20}: {size:?} for {} keys and {} bytes", truth.keys, truth.bytes);
            let percent = if size.is_estimate { percent } else { 0 };
            assert!(size.keys.abs_diff(truth.keys) * 100 <= truth.keys * percent, "{name}");
            assert!(size.bytes.abs_diff(truth.bytes) * 100 <= truth.bytes * percent, "{name}");
        };

        let names = report.folders.iter().map(|it| str::from_utf8(&it.prefix).expect("text"));
        assert_eq!(names.clone().take(largest.len()).collect::<Vec<_>>(), largest);
        for (name, folder) in names.zip(&report.folders) {
            if largest.contains(&name) || !folder.size.is_estimate {
                compare(name, folder.size, self.truth[name], percent);
            }
        }

        let mut total = Size::default();
        for size in self.truth.values() {
            total.add(*size);
        }
        compare("total", report.total(), total, percent);
    }
}

#[test]
fn sizes_are_exact_within_the_allowance_even_if_the_report_overflows() {
    let mut store = Store::new(3, true);
    for number in 0..600 {
        store.fill(&format!("t/{number:03000}/"), 1, |_| Some(10));
    }
    store.fill("t//", 300, |_| Some(100));
    store.fill("t/direct", 5, |_| Some(10));
    for outside in ["t", "t.", "u/"] {
        store.fill(outside, 1, |_| Some(10));
        store.truth.remove(outside);
    }

    let report = store.measure(1_000_000);
    assert!(!report.total().is_estimate);
    assert_eq!(report.direct, store.truth["t/direct"]);
    store.check(&report, &["t//"], 0);
}

#[test]
fn estimates_see_through_compression_garbage_and_large_values() {
    let mut store = Store::new(1, true);
    store.fill("t/blobs/", 40, |_| Some(1_000_000));
    for name in ["t/deleted/", "t/overwritten/", "t/thinned/"] {
        store.fill(name, 12_000, |_| Some(1_000));
    }
    store.compact();
    store.fill("t/deleted/", 12_000, |_| None);
    store.fill("t/overwritten/", 12_000, |_| Some(100));
    store.engines[0].flush().expect("flushed");
    store.fill("t/thinned/", 12_000, |number| (number % 4 == 0).then_some(1_000));
    store.fill("t/unflushed/", 12_000, |_| Some(500));

    let report = store.measure(300_000);
    assert!(report.total().is_estimate);
    store.check(&report, &["t/blobs/", "t/unflushed/", "t/thinned/", "t/overwritten/"], 25);
    assert_eq!(report.folders.len(), 4);
}

#[test]
fn huge_folder_is_found_among_too_many_to_visit() {
    for (shards, has_key_groups, has_statistics, huge) in [
        (1, false, true, "t/07777/"),
        (16, false, true, "t/14999/"),
        (16, true, true, "t/14999/"),
        (1, false, false, "t/14999/"),
    ] {
        let mut store = Store::new(shards, has_statistics);
        store.has_key_groups = has_key_groups;
        for number in 0..15_000 {
            store.fill(&format!("t/{number:05}/"), 1, |_| Some(300));
        }
        store.fill(huge, 15_000, |_| Some(300));
        store.compact();

        let report = store.measure(40_000);
        assert!(report.other.is_estimate);
        store.check(&report, &[huge], 25);
    }
}

#[test]
fn total_is_unbiased_if_every_folder_starts_with_its_smallest_values() {
    let mut store = Store::new(1, true);
    for number in 0..64 {
        store.fill(&format!("t/{number:02}/"), 2_000, |key| Some(if key < 500 { 10 } else { 400 }));
    }
    store.compact();

    let report = store.measure(60_000);
    assert!(report.total().is_estimate);
    store.check(&report, &[], 25);
}
