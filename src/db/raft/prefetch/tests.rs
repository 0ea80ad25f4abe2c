//! Tests the concurrency and the bounds of parallel reads. `state/tests/prefetch.rs` tests entries.

use std::thread::{self, ThreadId};
use std::time::Duration;

use kvstore_storage::engine::{Direction, EntryRef, Error, KeyRange, Result, Scan};
use kvstore_storage::util::time::Timestamp;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Semaphore;

use super::parallel::HELPERS_MAX;
use super::recorder::MissedRead;
use super::*;

/// A reader whose reads wait until `width` of them run at once, and then fail.
#[derive(Default)]
struct GatedReader {
    width: usize,
    threads: Mutex<Vec<ThreadId>>,
    arrived: Condvar,
    running: AtomicUsize,
    peak: AtomicUsize,
}

impl Reader for GatedReader {
    fn get_with(&self, _: &[u8], _: &mut dyn FnMut(EntryRef<'_>)) -> Result<bool> {
        self.peak.fetch_max(self.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);

        let mut threads = self.threads.lock();
        threads.push(thread::current().id());
        self.arrived.notify_all();
        let limit = Duration::from_mins(1);
        let waited = self.arrived.wait_while_for(&mut threads, |it| it.len() < self.width, limit);
        assert!(!waited.timed_out(), "only {} reads run at once", threads.len());
        drop(threads);

        // Give any excess helpers time to start.
        thread::sleep(Duration::from_millis(1));
        self.running.fetch_sub(1, Ordering::SeqCst);
        Err(Error::Invalid("an injected failure".to_owned()))
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, EntryRef<'_>)) -> Result<()> {
        unreachable!("the tests read single rows")
    }

    fn scan<'a>(&'a self, _: KeyRange<'_>, _: Direction) -> Result<Box<dyn Scan + 'a>> {
        unreachable!("the tests read single rows")
    }

    fn clock(&self) -> Timestamp {
        Timestamp::BEGINNING
    }
}

/// Reads `rows` rows, checks that `width` reads ran at once, and returns the thread of each read.
fn read(rows: u8, bytes_max: usize, row_bytes: usize, width: usize) -> Vec<ThreadId> {
    let permits = Box::leak(Box::new(Semaphore::new(HELPERS_MAX)));
    let reader = Arc::new(GatedReader { width, ..GatedReader::default() });
    let reads = (0..rows).map(|row| MissedRead::Get(vec![row])).collect();
    read_all(permits, reader.clone(), reads, bytes_max, row_bytes);

    let reader = Arc::into_inner(reader).expect("no helper keeps the engine");
    assert_eq!(reader.peak.into_inner(), width);
    reader.threads.into_inner()
}

#[test]
fn small_rows_use_half_of_the_pool_and_large_rows_use_less() {
    for (row_bytes, helpers) in [(BLOCK_BYTES, 32), (1 << 20, 8), (16 << 20, 0)] {
        assert_eq!(read(100, BYTES_MAX, row_bytes, helpers + 1).len(), 100);
    }
}

#[test]
fn single_read_stays_on_the_calling_thread() {
    assert_eq!(read(1, BYTES_MAX, BLOCK_BYTES, 1), [thread::current().id()]);
}

#[test]
fn no_read_starts_beyond_the_byte_limit() {
    let reads = read(100, 10 * BLOCK_BYTES, 4 << 20, 3).len();
    assert!((10..=12).contains(&reads), "{reads} reads");
}
