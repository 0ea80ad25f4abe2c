//! Optimistic concurrency control: reads record versions, writes are buffered, and one conditional
//! transaction validates and commits them.

use std::cmp::Reverse;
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

use super::job::EnqueueOp;
use super::operation::WriteOp;
use super::transact_run::Run;
use super::{Client, Entry, Error, ErrorKind, Job, Op, Result};
use crate::proto::v1 as pb;

/// The maximum delay after the first conflict. It doubles up to [`DELAY_MAX`].
const DELAY_FIRST: Duration = Duration::from_millis(5);
const DELAY_MAX: Duration = Duration::from_millis(500);

/// Maximum number of contended keys in an error message.
const NAMED_KEYS_MAX: usize = 5;

impl Client {
    /// Runs `function` in a serializable optimistic transaction, and commits if it returns `Ok`.
    ///
    /// The function **runs again** if another client changes a key that it has read, so it must have
    /// no other side effects. The client's timeout covers all runs. If conflicts persist until then,
    /// the call fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch), and names the
    /// contended keys.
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
    pub async fn transact<T, E, F>(&self, function: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.transact_guarded(None, function).await
    }

    /// As [`Self::transact`]. If a lock's `guard` fails, the function does not run again.
    pub(super) async fn transact_guarded<T, E, F>(
        &self,
        guard: Option<pb::Condition>,
        mut function: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let deadline = Instant::now() + self.raw.timeout();
        let client = Self { raw: self.raw.with_deadline(deadline) };
        let mut conflicts = Conflicts::default();
        let mut delay_max = DELAY_FIRST;
        loop {
            let shared = Arc::new(Shared::new());
            let outcome =
                function(Transaction { client: client.clone(), shared: shared.clone() }).await;
            let mut run = shared.end();
            if let Some(error) = run.error {
                return match conflicts.explain(&error) {
                    Some(contention) => Err(contention.into()),
                    None => outcome.and(Err(error.into())),
                };
            }

            // The reads of a failed run are validated too, because inconsistent values may have
            // caused the failure.
            if outcome.is_err() {
                run.writes.clear();
                run.jobs.clear();
            } else {
                shared.reject_unfinished_tasks(deadline).await?;
            }
            let changed = run.commit(&client, guard.as_ref(), deadline).await;
            let changed = changed.map_err(|error| conflicts.explain(&error).unwrap_or(error))?;
            if changed.is_empty() {
                return outcome;
            }

            conflicts.record(changed);
            let delay = delay_max.mul_f64(rand::random_range(0.0..=1.0));
            if Instant::now() + delay >= deadline {
                return Err(conflicts.error().into());
            }
            sleep(delay).await;
            delay_max = DELAY_MAX.min(delay_max * 2);
        }
    }
}

/// The number of runs in which each key was changed by another client.
#[derive(Default)]
struct Conflicts(BTreeMap<String, u32>);

impl Conflicts {
    fn record(&mut self, keys: Vec<String>) {
        for key in keys {
            *self.0.entry(key).or_default() += 1;
        }
    }

    /// Returns the error for contention if `error` is a timeout after earlier runs have conflicted.
    fn explain(&self, error: &Error) -> Option<Error> {
        (error.kind() == ErrorKind::DeadlineExceeded && !self.0.is_empty()).then(|| self.error())
    }

    fn error(&self) -> Error {
        let mut keys: Vec<_> = self.0.keys().collect();
        keys.sort_by_key(|key| Reverse(self.0[*key]));
        keys.truncate(NAMED_KEYS_MAX);

        let message = format!(
            "the transaction kept conflicting on {keys:?} until its deadline; nothing was written. To change a number without conflicts, use add"
        );
        Error::aborted("VERSION_MISMATCH", keys[0], message)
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

        if let Some(entry) = self.update(|run| run.known(&key))? {
            return Ok(entry);
        }

        let entry = self.client.get(&key).await;
        self.update(|run| {
            // If reads of one key run concurrently, all return the first response.
            let entry = run.reads.entry(key.clone()).or_insert(entry?).clone();
            if let Some(entry) = entry.as_ref().filter(|_| !run.writes.contains_key(&key)) {
                run.bases.insert(key, entry.clone());
            }
            Ok(entry)
        })
    }

    /// Reads a key and deserializes its document.
    pub async fn get_json<T: DeserializeOwned>(&self, key: impl Into<String>) -> Result<Option<T>> {
        self.get(key).await?.map(|entry| entry.json()).transpose()
    }

    /// Stores `value` as a JSON document on commit. If the transaction has read the key, the put keeps
    /// unknown members, as with [`if_unchanged`](crate::builders::Put::if_unchanged).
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

    /// Adds to an integer on commit. It reads nothing, so it does not conflict with other writes.
    ///
    /// Only the server knows the sum, so the key cannot be read afterwards, and an add cannot follow a put
    /// or a delete.
    pub fn add(&self, key: impl Into<String>, by: i64) -> Result<()> {
        self.write(Op::add(key, by))
    }

    /// Executes a put or an add with options on commit, such as `Op::put(key, &value).keep_ttl()` or
    /// `Op::add(key, 5).pointer("/balance")`. Several adds may change the fields of one document.
    pub fn write(&self, operation: impl Into<WriteOp>) -> Result<()> {
        self.update(|run| match operation.into() {
            WriteOp::Put(put) => run.put(put),
            WriteOp::Add(add) => run.add(add.into_message()?),
        })
    }

    /// Deletes a key on commit. A later put replaces the document, without its unknown members.
    pub fn delete(&self, key: impl Into<String>) -> Result<()> {
        self.update(|run| {
            run.delete(key.into());
            Ok(())
        })
    }

    /// Enqueues a job on commit, such as `Op::enqueue("receipts", &receipt)`.
    pub fn enqueue(&self, job: EnqueueOp) -> Result<()> {
        self.add_job_operation(job.into())
    }

    /// Finishes a job on commit. If its claim has ended, the transaction fails with
    /// [`ClaimLost`](crate::ErrorKind::ClaimLost).
    pub fn finish(&self, job: &Job) -> Result<()> {
        self.add_job_operation(Op::finish(job))
    }

    fn add_job_operation(&self, operation: Op) -> Result<()> {
        self.update(|run| {
            operation.kind.as_ref().map_err(Error::clone)?;
            run.jobs.push(operation);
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
