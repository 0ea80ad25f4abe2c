//! Counts a replica's documents with an on-demand scan, and caches the result.
//!
//! An LSM engine can only estimate its contents, because an exact count would need a read before
//! every write. Here, a write only increments a revision number. A count stays valid until the
//! revision changes or a counted document expires, so polling an idle replica scans it once.
//!
//! A scan runs in short steps, and holds neither a view nor the engine between them. It stops as
//! soon as its count is invalid. All scans of a node share one [`ScanPacer`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Version;
use kvstore_storage::engine::{Direction, KeyRange, Operation, WriteBatch};
use kvstore_storage::util::caching::without_caching;
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::ReplicaState;
use super::generation::Generation;
use crate::raft::blocking::offload;
use crate::state_machine::record::{DOCUMENT, DOCUMENTS_END, HEADER_BYTES, StoredDocument};

/// Bytes that the row of a document without a lease has besides the key and the value.
const ROW_OVERHEAD_BYTES: u64 = 1 + HEADER_BYTES as u64;

/// A step of a scan ends once it has read this many bytes.
const STEP_BYTES: u64 = 256 << 10;

/// On average, scans run for at most `1 / TIME_DIVISOR` of the time.
const TIME_DIVISOR: u32 = 10;

/// How long scans may run without a pause, so that a small store is counted within one request.
const BURST: Duration = Duration::from_millis(500);

/// Minimum time until the next scan after a write has interrupted a scan.
const PAUSE_AFTER_CHANGE: Duration = Duration::from_secs(1);

/// Minimum time until the next scan after a read error.
const PAUSE_AFTER_ERROR: Duration = Duration::from_mins(1);

/// An outdated count is a better estimate than the engine's until there has been one write for
/// every this many counted keys.
const KEYS_PER_WRITE_MIN: u64 = 10;

/// The number and size of a replica's live documents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DocumentCount {
    pub keys: u64,
    /// Total size of the keys and values.
    pub bytes: u64,
    /// False if the numbers are estimates.
    pub(crate) is_exact: bool,
}

/// The counting state of one engine.
#[derive(Default)]
pub(super) struct DocumentCounter {
    revision: AtomicU64,
    /// The result of the last complete scan.
    last: Mutex<Option<Tally>>,
    /// Locked while a scan runs. Holds the earliest time at which the next scan may start.
    next_scan: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl DocumentCounter {
    /// Runs `write`, which applies `batch`, and invalidates the count if the batch changes a
    /// document. Clock ticks and change log maintenance therefore cause no new scan.
    pub(super) fn track<T>(&self, batch: &WriteBatch, write: impl FnOnce() -> T) -> T {
        let changes_documents = batch.operations().any(|operation| match operation {
            Operation::Put { key, .. } | Operation::Delete { key } => {
                key.first() == Some(&DOCUMENT)
            }
            Operation::DeleteRange { end, .. } => end > [DOCUMENT].as_slice(),
        });
        if !changes_documents {
            return write();
        }

        // The second increment invalidates a scan that starts during the write.
        self.revision.fetch_add(1, Ordering::SeqCst);
        let result = write();
        self.revision.fetch_add(1, Ordering::SeqCst);
        result
    }
}

/// The totals of a scan, and the state for which they are valid.
#[derive(Clone, Copy)]
struct Tally {
    keys: u64,
    bytes: u64,
    revision: u64,
    last_version: Version,
    first_expiry: Option<Timestamp>,
}

impl Tally {
    fn new(generation: &Generation) -> Self {
        Self {
            keys: 0,
            bytes: 0,
            revision: generation.counter.revision.load(Ordering::SeqCst),
            last_version: generation.progress.lock().head.last_version,
            first_expiry: None,
        }
    }

    fn is_valid(&self, generation: &Generation) -> bool {
        self.revision == generation.counter.revision.load(Ordering::SeqCst)
            && self.first_expiry.is_none_or(|at| at > generation.engine.clock())
    }

    /// Adds about [`STEP_BYTES`] of documents, starting at the row `start`. Blocks on disk reads.
    fn step(mut self, generation: &Weak<Generation>, start: &[u8]) -> Result<ScanStep> {
        let Some(generation) = generation.upgrade().filter(|it| self.is_valid(it)) else {
            return Ok(ScanStep::Interrupted);
        };

        let range = KeyRange::new(start, Some(&DOCUMENTS_END));
        let mut rows = generation.engine.scan(range, Direction::Forward)?;
        let mut read = 0;
        while let Some(row) = rows.next()? {
            if read >= STEP_BYTES {
                return Ok(ScanStep::Resume(self, row.key.to_vec()));
            }

            read += (row.key.len() + row.value.len()) as u64;
            let content = StoredDocument::decode(row.value).map_or(0, |it| it.content_bytes());
            self.keys += 1;
            self.bytes += (row.key[1..].len() + content) as u64;
            self.first_expiry = self.first_expiry.into_iter().chain(row.expires_at).min();
        }

        *generation.counter.last.lock() = Some(self);
        Ok(ScanStep::Complete)
    }
}

/// The outcome of one step of a scan.
enum ScanStep {
    /// The scan continues at this row.
    Resume(Tally, Vec<u8>),
    Complete,
    /// The documents have changed, or the engine was closed.
    Interrupted,
}

/// A leaky bucket that limits the time that a node spends on scans. It measures time instead of
/// bytes, because a scan also has to skip tombstones and old versions.
#[derive(Default)]
pub struct ScanPacer {
    /// When the bucket will be empty. Locked during a step, so that steps run one at a time.
    empty_at: tokio::sync::Mutex<Option<Instant>>,
}

impl ScanPacer {
    async fn run<T>(&self, step: impl Future<Output = T>) -> T {
        let mut empty_at = self.empty_at.lock().await;
        let allowed_at = empty_at.and_then(|at| at.checked_sub(BURST * TIME_DIVISOR));
        if let Some(at) = allowed_at.filter(|at| *at > Instant::now()) {
            sleep_until(at).await;
        }

        let started = Instant::now();
        let result = step.await;

        let cost = started.elapsed() * TIME_DIVISOR;
        *empty_at = Some(empty_at.unwrap_or(started).max(started) + cost);
        result
    }
}

impl ReplicaState {
    /// Returns the cached count if it is still valid, or else an estimate. Reads no documents.
    pub fn document_count(&self) -> DocumentCount {
        let generation = self.current.load();
        let last = *generation.counter.last.lock();
        if let Some(last) = last {
            let is_exact = last.is_valid(&generation);
            let writes = self.last_version().0.saturating_sub(last.last_version.0);
            if is_exact || writes < last.keys / KEYS_PER_WRITE_MIN {
                return DocumentCount { keys: last.keys, bytes: last.bytes, is_exact };
            }
        }

        let status = generation.engine.status();
        let bytes = status.bytes.saturating_sub(status.keys * ROW_OVERHEAD_BYTES);
        DocumentCount { keys: status.keys, bytes, is_exact: false }
    }

    /// Scans the documents unless the cached count is valid. Concurrent calls share one scan, which
    /// continues in the background if the returned future is dropped.
    pub async fn count_documents(&self, pacer: &Arc<ScanPacer>) {
        let next_scan = Arc::clone(&self.current.load().counter.next_scan);
        let mut next_scan = next_scan.lock_owned().await;

        let (generation, tally) = {
            let generation = self.current.load_full();
            let last = *generation.counter.last.lock();
            if last.is_some_and(|last| last.is_valid(&generation))
                || next_scan.is_some_and(|at| at > Instant::now())
            {
                return;
            }
            (Arc::downgrade(&generation), Tally::new(&generation))
        };

        let group = self.group;
        let pacer = Arc::clone(pacer);
        let task = tokio::spawn(async move {
            let pause = match scan(&generation, tally, &pacer).await {
                Ok(true) => Duration::ZERO,
                Ok(false) => PAUSE_AFTER_CHANGE,
                Err(error) => {
                    tracing::warn!(%group, %error, "cannot count keys; reporting an estimate");
                    PAUSE_AFTER_ERROR
                }
            };
            *next_scan = Some(Instant::now() + pause);
        });
        // The task fails only if the runtime shuts down.
        let _ = task.await;
    }
}

/// Scans all documents and caches the count. Returns false if the scan was interrupted.
async fn scan(generation: &Weak<Generation>, mut tally: Tally, pacer: &ScanPacer) -> Result<bool> {
    let mut start = vec![DOCUMENT];
    loop {
        let generation = Weak::clone(generation);
        let read = move || without_caching(|| tally.step(&generation, &start));
        let step = pacer.run(offload(read)).await;
        match step.map_err(|error| Error::new(Reason::Internal, error.to_string()))?? {
            ScanStep::Resume(so_far, next) => (tally, start) = (so_far, next),
            ScanStep::Complete => return Ok(true),
            ScanStep::Interrupted => return Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::engine::Durability;
    use kvstore_storage::engine::memory::MemoryEnvironment;

    use super::*;
    use crate::state_machine::record::REQUEST;

    fn write(generation: &Generation, fill: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        let write = || generation.engine.write(&batch, Durability::None);
        generation.counter.track(&batch, write).expect("the engine is writable");
    }

    /// Returns an engine with ten documents, which take several steps to scan. The first document
    /// expires at 100 ms.
    fn filled() -> Arc<Generation> {
        let generation = Generation::open(&MemoryEnvironment::new(), 0, "shard-0".to_owned());
        let generation = Arc::new(generation.expect("the engine opens"));
        let value = vec![1; HEADER_BYTES + 99_999];
        for key in 0..10 {
            let expires_at = Some(Timestamp::from_millis(100 + u64::from(key)));
            write(&generation, |batch| batch.put(&[&[DOCUMENT, key]], &[&value], expires_at));
        }
        generation
    }

    async fn count(generation: &Arc<Generation>) -> Tally {
        let (weak, pacer) = (Arc::downgrade(generation), ScanPacer::default());
        assert!(scan(&weak, Tally::new(generation), &pacer).await.expect("the rows are readable"));
        generation.counter.last.lock().expect("the count is cached")
    }

    #[tokio::test]
    async fn count_is_valid_until_a_document_changes_or_expires() {
        type Change = fn(&mut WriteBatch);
        let changes: [(Change, u64); 4] = [
            (|batch| batch.put(&[&[DOCUMENT, 77]], &[&[0; HEADER_BYTES]], None), 11),
            (|batch| batch.delete(&[&[DOCUMENT, 3]]), 9),
            (|batch| batch.delete_range(&[DOCUMENT], &DOCUMENTS_END), 0),
            (|batch| batch.advance_clock(Timestamp::from_millis(100)), 9),
        ];
        for (change, keys) in changes {
            let generation = filled();
            let tally = count(&generation).await;
            assert_eq!((tally.keys, tally.bytes), (10, 1_000_000));
            write(&generation, |batch| {
                batch.advance_clock(Timestamp::from_millis(99));
                batch.delete_range(&[0], &[DOCUMENT]);
                batch.put(&[&REQUEST, b"id"], &[b"outcome"], None);
            });
            assert!(tally.is_valid(&generation), "only metadata has changed");
            write(&generation, change);
            assert!(!tally.is_valid(&generation));
            assert_eq!(count(&generation).await.keys, keys);
        }
    }

    #[test]
    fn write_interrupts_a_scan() {
        let generation = filled();
        let weak = Arc::downgrade(&generation);
        let Ok(ScanStep::Resume(tally, next)) = Tally::new(&generation).step(&weak, &[DOCUMENT])
        else {
            panic!("one step must not read all documents");
        };
        write(&generation, |batch| batch.delete(&[&[DOCUMENT, 0]]));
        assert!(matches!(tally.step(&weak, &next), Ok(ScanStep::Interrupted)));
        assert!(generation.counter.last.lock().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_scans_share_a_tenth_of_the_time_after_a_burst() {
        let (pacer, started) = (ScanPacer::default(), Instant::now());
        let step = |_| pacer.run(async { tokio::time::sleep(Duration::from_millis(100)).await });
        futures::future::join_all((0..5).map(step)).await;
        assert_eq!(started.elapsed(), BURST);
        futures::future::join_all((0..100).map(step)).await;
        assert_eq!(started.elapsed().as_secs(), 99);
    }
}
