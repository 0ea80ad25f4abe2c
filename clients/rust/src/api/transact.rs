//! Optimistic concurrency control: reads record versions, writes are buffered, and one conditional
//! transaction validates and commits them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Code;

use super::operation::PutOp;
use super::{Client, Condition, Entry, Error, Op, Result};
use crate::proto::v1 as pb;

/// The maximum delay after the first conflict. It doubles up to [`DELAY_MAX`].
const DELAY_FIRST: Duration = Duration::from_millis(5);
const DELAY_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Runs `function` in a serializable optimistic transaction, and commits if it returns `Ok`.
    ///
    /// The function **runs again** if another client changes a key that it has read, so it must have
    /// no other side effects. The client's timeout covers all runs. If conflicts persist until then,
    /// the call fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch).
    ///
    /// The function must await every task that uses the transaction. If such a task is still reading
    /// when the function returns, the call fails and writes nothing. Any later use fails too.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.batch_put([("accounts/a", 100), ("accounts/b", 0)]).await?;
    /// client
    ///     .transact(|t| async move {
    ///         let a: i64 = t.get_json("accounts/a").await?.unwrap_or(0);
    ///         let b: i64 = t.get_json("accounts/b").await?.unwrap_or(0);
    ///         t.put("accounts/a", &(a - 30))?;
    ///         t.put("accounts/b", &(b + 30))
    ///     })
    ///     .await?;
    /// assert_eq!(client.get("accounts/b").json().await?, Some(30));
    /// # Ok(()) });
    /// ```
    pub async fn transact<T, E, F>(
        &self,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let deadline = Instant::now() + self.raw.timeout();
        let client = Self { raw: self.raw.with_deadline(deadline) };
        let mut delay_max = DELAY_FIRST;
        loop {
            let shared = Arc::new(Shared::new());
            let outcome =
                function(Transaction { client: client.clone(), shared: shared.clone() }).await;
            let mut run = shared.end();
            if let Some(error) = run.error {
                return outcome.and(Err(error.into()));
            }
            // The reads of a failed run are validated too, because inconsistent values may have
            // caused the failure.
            if outcome.is_err() {
                run.writes.clear();
            } else {
                shared.reject_unfinished_tasks(deadline).await?;
            }
            if run.commit(&client, deadline).await? {
                return outcome;
            }
            let delay = delay_max.mul_f64(rand::random_range(0.0..=1.0));
            if Instant::now() + delay >= deadline {
                let message =
                    "the transaction kept conflicting until its deadline; nothing was written";
                return Err(Error::new(Code::Aborted, "VERSION_MISMATCH", message).into());
            }
            sleep(delay).await;
            delay_max = DELAY_MAX.min(delay_max * 2);
        }
    }
}

/// One run of the function of [`Client::transact`]. If a read or write fails, the transaction fails,
/// even if the function ignores the error.
#[derive(Debug)]
pub struct Transaction {
    client: Client,
    shared: Arc<Shared>,
}

impl Transaction {
    /// Reads a key. Repeated reads return the same entry, and a value that this transaction has
    /// written has version 0.
    pub async fn get(&self, key: impl Into<String>) -> Result<Option<Entry>> {
        let key = key.into();
        let _pending = self.shared.pending_reads.subscribe();

        let known = self.update(|run| {
            let written = run.writes.get(&key).map(|put| put.clone().map(Entry::from_put));
            Ok(written.or_else(|| run.reads.get(&key).cloned()))
        })?;
        if let Some(entry) = known {
            return Ok(entry);
        }
        let entry = self.client.get(&key).await;
        // If reads of one key run concurrently, all return the first response.
        self.update(|run| Ok(run.reads.entry(key).or_insert(entry?).clone()))
    }

    /// Reads a key and deserializes its document.
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl Into<String>) -> Result<Option<T>> {
        self.get(key).await?.map(|entry| entry.json()).transpose()
    }

    /// Stores `value` as a JSON document on commit.
    pub fn put(&self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> Result<()> {
        self.write(Op::put(key, value))
    }

    /// Stores JSON text on commit.
    pub fn put_text(&self, key: impl Into<String>, json: impl Into<String>) -> Result<()> {
        self.write(Op::put_text(key, json))
    }

    /// Stores arbitrary bytes on commit.
    pub fn put_raw(&self, key: impl Into<String>, bytes: impl Into<Bytes>) -> Result<()> {
        self.write(Op::put_raw(key, bytes))
    }

    /// Executes a put with options on commit, such as `Op::put(key, &value).keep_ttl()`.
    pub fn write(&self, put: PutOp) -> Result<()> {
        self.update(|run| {
            let mut put = put.into_message()?;
            let keeps_ttl = put.keep_ttl && put.ttl.is_none() && put.lease.is_none();
            if keeps_ttl && let Some(earlier) = run.writes.get(&put.key).cloned() {
                let Some(earlier) = earlier else {
                    let message = format!(
                        "cannot keep the TTL of {:?}, because the transaction has deleted the key",
                        put.key
                    );
                    return Err(Error::new(Code::NotFound, "KEY_NOT_FOUND", message));
                };

                // Only the last write is sent, so it inherits what the earlier write would have left.
                put = pb::PutOperation { key: put.key, content: put.content, ..earlier };
            }
            run.writes.insert(put.key.clone(), Some(put));
            Ok(())
        })
    }

    /// Deletes a key on commit.
    pub fn delete(&self, key: impl Into<String>) -> Result<()> {
        self.update(|run| {
            run.writes.insert(key.into(), None);
            Ok(())
        })
    }

    /// Sets the comment that the [history](Client::history) records with the transaction's writes.
    pub fn comment(&self, comment: impl Into<String>) -> Result<()> {
        self.update(|run| {
            run.comment = Some(comment.into());
            Ok(())
        })
    }

    /// Applies `change` to the run, and records its error.
    fn update<T>(&self, change: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let mut run = self.shared.run.lock();
        let Some(run) = run.as_mut() else {
            self.shared.was_used_late.store(true, Ordering::Release);
            return Err(misuse("the transaction has already ended"));
        };
        change(run).map_err(|error| run.error.get_or_insert(error).clone())
    }
}

/// The state that [`Client::transact`] shares with the handle of one run.
#[derive(Debug)]
struct Shared {
    /// `None` once the function has returned.
    run: Mutex<Option<Run>>,
    /// Each read holds a receiver until it completes or is cancelled.
    pending_reads: watch::Sender<()>,
    was_used_late: AtomicBool,
}

impl Shared {
    fn new() -> Self {
        Self {
            run: Mutex::new(Some(Run::default())),
            pending_reads: watch::Sender::new(()),
            was_used_late: AtomicBool::new(false),
        }
    }

    fn end(&self) -> Run {
        self.run.lock().take().expect("a run ends only once")
    }

    /// Fails if a task uses the ended run, because that task's writes would be missing from the commit.
    async fn reject_unfinished_tasks(self: Arc<Self>, deadline: Instant) -> Result<()> {
        if Arc::strong_count(&self) > 1 {
            // The handle has outlived the function, perhaps in a task that has not started yet.
            yield_now().await;
        }

        // The read of an aborted task is harmless, but stays pending until the runtime drops the task.
        // Waiting distinguishes the two cases, because only a read that completes is a late use.
        let is_idle = self.pending_reads.is_closed()
            || timeout_at(deadline, self.pending_reads.closed()).await.is_ok();
        if is_idle && !self.was_used_late.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(misuse(
            "the transaction was still in use when its function returned, so nothing was written",
        ))
    }
}

fn misuse(problem: &str) -> Error {
    let message = format!("{problem}; await every task that uses it before the function returns");
    Error::invalid("INVALID_REQUEST", message)
}

/// The read set and the write set of a transaction. `None` is a missing key or a delete.
#[derive(Debug, Default)]
struct Run {
    reads: BTreeMap<String, Option<Entry>>,
    writes: BTreeMap<String, Option<pb::PutOperation>>,
    comment: Option<String>,
    error: Option<Error>,
}

impl Run {
    /// Returns false on a conflict.
    async fn commit(self, client: &Client, deadline: Instant) -> Result<bool> {
        // A single read is consistent without validation.
        if self.writes.is_empty() && self.reads.len() < 2 {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            return Err(Error::timed_out("the transaction timed out; nothing was written"));
        }
        let mut txn = client.txn();
        if let Some(comment) = self.comment.filter(|_| !self.writes.is_empty()) {
            txn = txn.comment(comment);
        }
        for (key, entry) in self.reads {
            txn = txn.when(Condition::version(key, entry.map_or(0, |entry| entry.version())));
        }
        for (key, put) in self.writes {
            txn = txn.then(match put {
                Some(put) => Op(Ok(pb::operation::Kind::Put(put))),
                None => Op::delete(key),
            });
        }
        Ok(txn.await?.succeeded)
    }
}
