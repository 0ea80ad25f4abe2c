//! Optimistic concurrency control: reads record versions, writes are buffered, and one conditional
//! transaction validates and commits them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::operation::PutOp;
use super::{Client, Condition, Entry, Error, Op, Result};
use crate::proto::working::v1 as pb;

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
            let shared = Arc::new(Mutex::new(Some(Run::default())));
            let outcome =
                function(Transaction { client: client.clone(), run: shared.clone() }).await;
            let mut run = shared.lock().take().expect("only this function ends a run");
            if let Some(error) = run.error {
                return outcome.and(Err(error.into()));
            }
            // The reads of a failed run are validated too, because inconsistent values may have
            // caused the failure.
            if outcome.is_err() {
                run.writes.clear();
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
    /// `None` once the function has returned.
    run: Arc<Mutex<Option<Run>>>,
}

impl Transaction {
    /// Reads a key. Repeated reads return the same entry, and a value that this transaction has
    /// written has version 0.
    pub async fn get(&self, key: impl Into<String>) -> Result<Option<Entry>> {
        let key = key.into();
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
            if keeps_ttl && let Some(earlier) = run.writes.remove(&put.key) {
                // Only the last write is sent, so it inherits what the earlier write would have left.
                put = pb::PutOperation {
                    key: put.key,
                    content: put.content,
                    ..earlier.unwrap_or_default()
                };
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

    /// Applies `change` to the run, and records its error.
    fn update<T>(&self, change: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let mut run = self.run.lock();
        let Some(run) = run.as_mut() else {
            return Err(Error::invalid("INVALID_REQUEST", "the transaction has already ended"));
        };
        change(run).map_err(|error| run.error.get_or_insert(error).clone())
    }
}

/// The read set and the write set of a transaction. `None` is a missing key or a delete.
#[derive(Debug, Default)]
struct Run {
    reads: BTreeMap<String, Option<Entry>>,
    writes: BTreeMap<String, Option<pb::PutOperation>>,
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
