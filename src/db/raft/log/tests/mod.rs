//! Tests of the Raft log through its public interface. Each submodule tests one property, and this
//! file has the shared helpers.

mod callbacks;
mod conformance;
mod corruption;
mod crash;
mod faults;
mod machine;
mod model;
mod segments;
mod workload;

use std::future::Future;

use kvstore_storage::util::fs::sim::SimFileSystem;
use openraft::storage::{RaftLogReader, RaftLogStorage};

pub(crate) use self::workload::entry;
pub(super) use self::workload::{append, id, now};
use super::*;

const DIR: &str = "/log";

/// Returns options with small segments and a small cache, so that a short test spans many segments
/// and causes cache misses.
fn small(salt_seed: u64) -> LogOptions {
    LogOptions {
        segment_bytes: 4 << 10,
        buffer_bytes_max: 16 << 10,
        cache_bytes: 4 << 10,
        background: Background::Caller,
        salt_seed,
    }
}

fn open(fs: &SimFileSystem) -> io::Result<LogStore> {
    LogStore::open(Arc::new(fs.clone()), PathBuf::from(DIR), small(1))
}

/// Opens a log with large segments and an entry cache of `cache_bytes`.
pub(crate) fn opened(fs: &SimFileSystem, cache_bytes: usize) -> LogStore {
    let (segment_bytes, buffer_bytes_max) = (1 << 20, 1 << 20);
    let options = LogOptions { segment_bytes, buffer_bytes_max, cache_bytes, ..small(1) };
    LogStore::open(Arc::new(fs.clone()), PathBuf::from(DIR), options).expect("opened")
}

/// Runs `call` to completion, driving the log's syncs until it is ready.
fn done<T>(store: &LogStore, call: impl Future<Output = T>) -> T {
    let mut call: std::pin::Pin<Box<dyn Future<Output = T> + '_>> = Box::pin(call);
    loop {
        if let Some(outcome) = workload::poll(&mut call) {
            return outcome;
        }
        assert!(store.drive(), "the call can never complete");
    }
}

/// Returns a log with durable entries of 100 bytes.
fn filled(store: &LogStore, group: GroupId, indexes: std::ops::Range<u64>) -> GroupLog {
    let log = store.group(group);
    for index in indexes {
        let flushed = append(&log, vec![entry(1, index, 100)]).expect("appended");
        done(store, flushed).expect("durable");
    }
    log
}
