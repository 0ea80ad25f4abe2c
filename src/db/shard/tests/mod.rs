//! Tests of a shard on the reference engine: commands (`commands`, `delete_many`), durability
//! (`durability`), the change log (`change_log`), two-phase commit steps (`txn_steps`), and random
//! commands against a reference model (`model`). `encoding` pins the stored bytes of a Put.

mod change_log;
mod commands;
mod delete_many;
mod durability;
mod encoding;
mod model;
mod txn_steps;

use std::future::Future;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::command::{Outcome, TtlSeconds};
use kvstore_core::types::{REQUEST_ID_KEPT, RequestId};
use kvstore_storage::engine::memory::MemoryEnvironment;
use kvstore_storage::util::time::{Clock, ManualClock};
use kvstore_storage::wal::Level;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::*;
use crate::node::testing::{BUDGET_BYTES, DEADLINE, Files, TestReplica};

/// The tests' start time, late enough that a test can set the clock back.
const NOON: Timestamp = Timestamp::from_millis(1_000_000_000);

/// Test fixture: a standalone shard with its engine, log and clock.
struct Bench {
    clock: ManualClock,
    environment: Arc<MemoryEnvironment>,
    files: Files,
    safety: Level,
    shard: Option<Shard>,
    replica: Option<TestReplica>,
}

impl Bench {
    fn new() -> Self {
        Self::with(Level::Sync)
    }

    fn with(safety: Level) -> Self {
        let mut bench = Self {
            clock: ManualClock::new(NOON),
            environment: Arc::new(MemoryEnvironment::new()),
            files: Files::default(),
            safety,
            shard: None,
            replica: None,
        };
        bench.reopen();
        bench
    }

    /// Closes and reopens the shard and its replica.
    fn reopen(&mut self) {
        self.shard = None;
        self.replica = None;
        let clock: Arc<dyn Clock> = Arc::new(self.clock.clone());
        let environment = Arc::clone(&self.environment);
        let replica = TestReplica::open(3, environment, &self.files, clock, self.safety);
        self.shard = Some(Shard::new(ShardId(3), Arc::clone(&replica.route)));
        self.replica = Some(replica);
    }

    fn shard(&self) -> &Shard {
        self.shard.as_ref().expect("it is open")
    }

    fn propose(&self, command: impl Into<Command>) -> Ticket {
        self.shard().propose_command(command.into()).expect("the queue accepts the command")
    }

    /// Proposes a command and waits for its outcome.
    fn run(&self, command: impl Into<Command>) -> Outcome {
        wait(self.propose(command)).expect("is applied")
    }

    /// Stores a value. Returns its version.
    fn put(&self, key: &str, value: &str) -> Version {
        match self.run(put(key, value)) {
            Outcome::Put { version } => version,
            other => panic!("{other:?}"),
        }
    }

    fn read_handle(&self) -> ReadHandle {
        self.shard().read_handle(Freshness::Stale).expect("the replica is local")
    }

    /// Returns the value under `key`, as text.
    fn text(&self, key: &str) -> Option<String> {
        let document =
            self.shard().read_key(&self.read_handle(), key.as_bytes()).expect("reads")?;
        Some(String::from_utf8(document.value.bytes().to_vec()).expect("tests store text"))
    }

    fn version(&self, key: &str) -> Option<Version> {
        self.shard()
            .read_key(&self.read_handle(), key.as_bytes())
            .expect("reads")
            .map(|document| document.version)
    }
}

/// Releases blocked syncs, even if the test has failed.
impl Drop for Bench {
    fn drop(&mut self) {
        self.files.release();
    }
}

/// Blocks on a future, with a timeout.
fn wait<F: Future>(future: F) -> F::Output {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_current_thread().enable_time().build().expect("a runtime starts")
    });
    RUNTIME
        .block_on(async { timeout(DEADLINE, future).await.expect("an answer within the deadline") })
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a key")
}

fn json(text: &str) -> Value {
    Value::Json(text.to_owned().into())
}

fn seconds(count: u32) -> TtlSeconds {
    TtlSeconds::new(count).expect("not zero")
}

fn put(key_text: &str, value: &str) -> Change {
    Change::Put { key: key(key_text), value: json(value), ttl: None, if_version: None }
}

fn put_for(key_text: &str, value: &str, ttl: u32) -> Change {
    Change::Put {
        key: key(key_text),
        value: json(value),
        ttl: Some(seconds(ttl)),
        if_version: None,
    }
}

fn put_if(key_text: &str, value: &str, version: Version) -> Change {
    Change::Put { key: key(key_text), value: json(value), ttl: None, if_version: Some(version) }
}

fn delete(key_text: &str) -> Change {
    Change::Delete { key: key(key_text), if_version: None }
}

fn delete_if(key_text: &str, version: Version) -> Change {
    Change::Delete { key: key(key_text), if_version: Some(version) }
}

fn put_many(entries: &[(&str, &str)]) -> Change {
    let entries = entries.iter().map(|(name, value)| (key(name), json(value))).collect();
    Change::PutMany { entries, ttl: None, part_of: None }
}

/// Wraps `change` in a command with the request id `id`.
fn with_id(id: &str, change: Change) -> Command {
    Command { change, request_id: Some(RequestId::new(id).expect("an id")), attribution: None }
}
