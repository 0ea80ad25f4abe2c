//! Counts the bytes that compactions write for a server's rows: documents, a change log that repeats
//! them, and request ids. The sizes are those of a node with 1 GB of memory, divided by [`SCALE`].

use super::append_only::log_key;
use super::*;
use crate::engine::APPEND_ONLY_PREFIX;
use crate::util::fs::MemoryFileSystem;

const SCALE: u64 = 256;
const MIB: u64 = (1 << 20) / SCALE;
const GIB: u64 = 1024 * MIB;

const RECORD_BYTES: u64 = 1024;
const CHANGES_KEPT: u64 = 64 * MIB / RECORD_BYTES;

/// The number of later writes after which a request id expires.
const REQUESTS_KEPT: u64 = 2_000;

/// The engines of a node, which compact inline.
struct Node {
    engines: Vec<Arc<dyn StorageEngine>>,
    environment: LsmEnvironment,
    fs: Arc<MemoryFileSystem>,
    has_request_ids: bool,
}

impl Node {
    fn new(engines: u64) -> Self {
        Self::open(Arc::new(MemoryFileSystem::new()), engines)
    }

    fn open(fs: Arc<MemoryFileSystem>, engines: u64) -> Self {
        let mut options = LsmOptions { log: false, threads: 0, ..LsmOptions::new(1) };
        options.table_bytes_max /= SCALE;
        options.picker.table_bytes /= SCALE;
        options.picker.base_bytes /= SCALE;

        let environment = LsmEnvironment::open(fs.clone(), DIRECTORY, options).expect("opens");
        let engines = (0..engines).map(|number| environment.open(&format!("shard-{number}")));
        let engines = engines.collect::<Result<_>>().expect("opens");
        Self { engines, environment, fs, has_request_ids: true }
    }

    fn without_request_ids(self) -> Self {
        Self { has_request_ids: false, ..self }
    }

    /// Writes `bytes` of documents, and returns the compaction bytes per written byte.
    ///
    /// Flushes explicitly after `flush_bytes` of documents, because a memtable's fixed overhead does
    /// not scale down.
    #[expect(clippy::cast_precision_loss, reason = "a ratio")]
    fn load(&self, bytes: u64, flush_bytes: u64, key: impl Fn(u64) -> u64) -> f64 {
        let mut random = StdRng::seed_from_u64(1);
        for number in 1..=bytes / RECORD_BYTES / self.engines.len() as u64 {
            let mut batch = put_document(number, key(number), &mut random);
            if self.has_request_ids {
                let id: [u8; 16] = random.random();
                let outcome: [u8; 33] = random.random();
                let expiry = Timestamp::from_millis(number + REQUESTS_KEPT);
                batch.put(&[b"\0r", &id], &[&outcome], Some(expiry));
            }

            for engine in &self.engines {
                engine.write(&batch, Durability::None).expect("writes");
                if number.is_multiple_of(flush_bytes / RECORD_BYTES) {
                    engine.flush().expect("flushes");
                    while self.environment.drive() {}
                }
            }
        }

        let amplification = self.statistic("compacted_bytes") / bytes as f64;
        println!("{} engines, {} MiB: {amplification:.2}", self.engines.len(), bytes / MIB);
        amplification
    }

    fn statistic(&self, name: &str) -> f64 {
        self.environment.status().figures[name]
    }
}

/// Returns the rows of a shard's write `number`. The value compresses to about half.
fn put_document(number: u64, key: u64, random: &mut StdRng) -> WriteBatch {
    let mut half = [0; 504];
    random.fill(&mut half[..]);

    let mut batch = WriteBatch::new();
    batch.advance_clock(Timestamp::from_millis(number));
    batch.put(&[b"\x01record/", &key.to_be_bytes()], &[&half, &half], None);
    batch.put(&[&log_key(number)], &[&half, &half], None);
    batch.put(&[&APPEND_ONLY_PREFIX], &[&number.to_le_bytes()], None);

    let trimmed = CHANGES_KEPT / 8;
    if number > CHANGES_KEPT && number.is_multiple_of(trimmed) {
        let first = number - CHANGES_KEPT;
        batch.delete_range(&log_key(first - trimmed), &log_key(first));
    }
    batch
}

const fn scattered(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[test]
fn one_gigabyte_in_one_engine() {
    assert!(Node::new(1).without_request_ids().load(GIB, 22 * MIB, scattered) <= 2.5);
    assert!(Node::new(1).load(GIB, 22 * MIB, scattered) <= 2.8);
}

#[test]
fn three_gigabytes_in_three_engines() {
    assert!(Node::new(3).load(3 * GIB, 20 * MIB, scattered) <= 3.0);
}

#[test]
#[ignore = "long"]
fn ten_gigabytes_in_twelve_engines() {
    let node = Node::new(12);
    assert!(node.load(10 * GIB, 8 * MIB, scattered) <= 4.5);
    assert!(node.statistic("l5_bytes") <= node.statistic("l6_bytes") / 10.0);
}

#[test]
#[ignore = "long"]
fn ten_gigabytes_in_one_engine() {
    assert!(Node::new(1).load(10 * GIB, 22 * MIB, scattered) <= 6.5);
}

#[test]
fn small_flushes_get_a_small_base_level() {
    assert!(Node::new(1).load(10 * GIB / 12, 2 * MIB, scattered) <= 7.0);
}

#[test]
fn load_in_key_order_skips_earlier_tables() {
    assert!(Node::new(1).load(GIB, 22 * MIB, |number| number) <= 1.0);
}

#[test]
fn change_log_of_overwrites_is_dropped_instead_of_compacted() {
    let node = Node::new(1).without_request_ids();
    assert!(node.load(GIB, 10 * MIB, |number| number % 4) <= 0.2);
    assert!(node.environment.status().disk_bytes < 100 * MIB);
}

#[test]
fn reopening_keeps_a_level_that_small_flushes_added() {
    let node = Node::new(1);
    node.load(256 * MIB, 2 * MIB, scattered);
    assert!(node.statistic("l5_bytes") > 0.0);
    let fs = Arc::clone(&node.fs);
    drop(node);

    let node = Node::open(fs, 1);
    node.environment.engine("shard-0").compact_in_background(false);
    assert!(node.statistic("compactions_size") < 1.0);
}
