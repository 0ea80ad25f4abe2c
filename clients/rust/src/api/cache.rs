//! An in-memory copy of the keys under a prefix, which a watch keeps current.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

use super::cache_callback::{CacheChange, Callback, Validator};
use super::request::awaitable;
use super::{Change, ChangeKind, Client, Entry, Error, FieldTest, Result, ResultStream};
use crate::raw::Failure;

impl Client {
    /// Loads the keys under `prefix` into memory, and keeps them current in the background.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// client.put("flags/dark-mode", &true).await?;
    /// let flags = client.cache("flags/").await?;
    /// assert_eq!(flags.get_json("flags/dark-mode")?, Some(true));
    /// # Ok(()) });
    /// ```
    pub fn cache(&self, prefix: impl Into<String>) -> OpenCache {
        let limits = Limits {
            prefix: prefix.into(),
            max_keys: 100_000,
            max_bytes: 64 << 20,
            validator: None,
        };
        OpenCache {
            client: self.clone(),
            filter: Vec::new(),
            timeout: self.raw.timeout(),
            limits,
            callback: None,
        }
    }
}

/// The builder of [`Client::cache`].
#[derive(Debug, Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct OpenCache {
    client: Client,
    filter: Vec<FieldTest>,
    timeout: Duration,
    limits: Limits,
    callback: Option<Callback>,
}

awaitable!(OpenCache => Cache);

impl OpenCache {
    /// Holds only the documents that pass this test, and the tests of earlier calls.
    pub fn filter(mut self, test: FieldTest) -> Self {
        self.filter.push(test);
        self
    }

    /// Limits the number of entries. The default is 100,000.
    pub fn max_keys(mut self, keys: usize) -> Self {
        self.limits.max_keys = keys;
        self
    }

    /// Limits the total size of the keys and values. The default is 64 MiB.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.limits.max_bytes = bytes;
        self
    }

    /// Ignores each value that is not a `T`, and logs a warning. The key keeps its last valid entry, if
    /// it had one.
    pub fn of<T: DeserializeOwned>(self) -> Self {
        let warn = |error: Error| tracing::warn!(%error, "the cache ignores an invalid value");
        self.accepting(move |entry| entry.json::<T>().map_err(warn).is_ok())
    }

    /// Like [`Self::of`], but reads with [`Entry::json_strict`], and passes the error to `on_invalid`.
    pub fn validate<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        on_invalid: impl Fn(Error) + Send + Sync + 'static,
    ) -> Self {
        self.accepting(move |entry| entry.json_strict::<T>().map_err(&on_invalid).is_ok())
    }

    fn accepting(mut self, is_valid: impl Fn(&Entry) -> bool + Send + Sync + 'static) -> Self {
        self.limits.validator = Some(Validator(Arc::new(is_valid)));
        self
    }

    /// Limits the wait for the initial state. The default is the client's timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Calls `callback` for each change, one call at a time and in order, after the cache has applied
    /// all changes that arrived with it. The initial state causes no calls, and a reload causes one for
    /// each key that differs.
    ///
    /// The callback may read or close the cache. It runs in the cache's task, so it should not block.
    /// If it fails or panics, the application has missed a change, so every later read fails with the
    /// reason `CALLBACK_FAILED`.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
    /// let flags = client
    ///     .cache("flags/")
    ///     .of::<bool>()
    ///     .on_change(|_cache, change| {
    ///         if let Some(entry) = &change.current {
    ///             println!("{} is {}", change.key, entry.json::<bool>()?);
    ///         }
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) });
    /// ```
    pub fn on_change(
        mut self,
        callback: impl FnMut(&Cache, &CacheChange) -> Result<(), Box<dyn std::error::Error>>
        + Send
        + 'static,
    ) -> Self {
        self.callback = Some(Callback(Arc::new(Mutex::new(callback))));
        self
    }

    async fn send(self) -> Result<Cache> {
        let Self { mut client, filter, timeout: limit, limits, callback } = self;
        if limits.max_keys == 0 || limits.max_bytes == 0 {
            return Err(Error::invalid("INVALID_LIMIT", "max_keys and max_bytes must be positive"));
        }

        client.raw = client.raw.failing_over_within(limit);
        let prefix = limits.prefix.clone();
        let watch = client.watch().prefix(&prefix).state().progress();
        let watch = filter.into_iter().fold(watch, super::watch::Watch::filter);
        let load = async {
            let mut changes = watch.await?;
            Ok::<_, Error>((Contents::load(&mut changes, &limits, |_| None).await?, changes))
        };
        let (contents, mut changes) = timeout(limit, load).await.map_err(|_| {
            Error::timed_out(format!("the cache of {prefix:?} did not load within {limit:?}"))
        })??;

        let state = Arc::new(RwLock::new(Ok(contents)));
        let shared =
            Arc::new(Shared { client, prefix, state: state.clone(), task: OnceLock::new() });

        let updater = Updater { state, limits, callback, cache: Arc::downgrade(&shared) };
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let Err(error) = updater.follow(&mut changes).await;
            *updater.state.write() = Err(error);
        }));
        shared.task.set(task).expect("a cache has one task");
        Ok(Cache(shared))
    }
}

/// An in-memory copy of the keys under a prefix. Clones share the copy, and dropping the last clone
/// closes its watch.
///
/// The cache is eventually consistent, even for the client's own writes, but it applies each
/// transaction as a whole. During an outage, it serves its last state; see [`Self::age`].
///
/// The cache never evicts. After a final error, such as a revoked permission or an exceeded size limit
/// (reason `CACHE_TOO_LARGE`), every read fails with that error.
#[derive(Clone)]
pub struct Cache(Arc<Shared>);

struct Shared {
    client: Client,
    prefix: String,
    state: Arc<RwLock<Result<Contents>>>,
    /// Set after the task has been spawned, because the task refers to this struct.
    task: OnceLock<AbortOnDropHandle<()>>,
}

impl Cache {
    /// Returns the entry of a key, which must start with the cache's prefix.
    pub fn get(&self, key: &str) -> Result<Option<Arc<Entry>>> {
        let prefix = &self.0.prefix;
        if !key.starts_with(prefix) {
            let message = format!("the key {key:?} is outside the cached prefix {prefix:?}");
            return Err(Error::invalid("INVALID_KEY", message));
        }
        self.read(|contents| contents.entries.get(key).cloned())
    }

    /// Like [`Self::get`], but deserializes the document.
    pub fn get_json<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.get(key)?.map(|entry| entry.json()).transpose()
    }

    /// Returns all entries in key order.
    pub fn entries(&self) -> Result<Vec<Arc<Entry>>> {
        self.read(|contents| contents.entries.values().cloned().collect())
    }

    /// Returns the number of entries.
    pub fn len(&self) -> Result<usize> {
        self.read(|contents| contents.entries.len())
    }

    /// Returns true if there are no entries.
    pub fn is_empty(&self) -> Result<bool> {
        self.read(|contents| contents.entries.is_empty())
    }

    /// Returns the time since the watch last reported progress, which a healthy watch does about
    /// every 30 s or sooner.
    pub fn age(&self) -> Result<Duration> {
        self.read(|contents| contents.progress.elapsed())
    }

    /// Closes the watch and drops the entries, for all clones.
    pub fn close(&self) {
        *self.0.state.write() = Err(closed());
        if let Some(task) = self.0.task.get() {
            task.abort();
        }
    }

    fn read<T>(&self, read: impl FnOnce(&Contents) -> T) -> Result<T> {
        if self.0.client.raw.is_closed() {
            return Err(Failure::closed().into());
        }
        self.0.state.read().as_ref().map(read).map_err(Error::clone)
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("prefix", &self.0.prefix).finish_non_exhaustive()
    }
}

fn closed() -> Error {
    Error::new(Code::Cancelled, "CLIENT_CLOSED", "the cache is closed")
}

/// What a cache may hold.
#[derive(Debug, Clone)]
struct Limits {
    prefix: String,
    max_keys: usize,
    max_bytes: usize,
    validator: Option<Validator>,
}

impl Limits {
    /// Returns the key of `change` if it has an invalid value. Runs the application's code, so the
    /// caller must hold no lock.
    fn rejected_key<'a>(&self, change: &'a ChangeKind) -> Result<Option<&'a str>> {
        let (ChangeKind::Put(entry), Some(validator)) = (change, &self.validator) else {
            return Ok(None);
        };
        Ok((!validator.accepts(entry)?).then(|| entry.key()))
    }
}

struct Contents {
    entries: BTreeMap<String, Arc<Entry>>,
    bytes: usize,
    progress: Instant,
}

impl Contents {
    /// Collects a complete state. `last_valid` returns the entry that replaces an invalid one.
    async fn load(
        changes: &mut ResultStream<Change>,
        limits: &Limits,
        last_valid: impl Fn(&str) -> Option<Entry>,
    ) -> Result<Self> {
        let mut contents = Self { entries: BTreeMap::new(), bytes: 0, progress: Instant::now() };
        loop {
            let change = changes.try_next().await?.ok_or_else(closed)?.kind;
            let change = match limits.rejected_key(&change)? {
                None => change,
                Some(key) => {
                    match last_valid(key).filter(|_| !contents.entries.contains_key(key)) {
                        Some(entry) => ChangeKind::Put(entry),
                        None => continue,
                    }
                }
            };

            let is_complete = change == ChangeKind::Progress;
            contents.apply(change);
            contents.check(limits)?;
            if is_complete {
                return Ok(contents);
            }
        }
    }

    /// Applies a change, and returns its effect on an entry, if any.
    fn apply(&mut self, change: ChangeKind) -> Option<CacheChange> {
        let mut previous = None;
        let mut current = None;
        match change {
            ChangeKind::Put(entry) => {
                let entry = Arc::new(entry);
                previous = self.entries.insert(entry.key().to_owned(), entry.clone());
                current = Some(entry);
            }
            ChangeKind::Deleted(entry)
            | ChangeKind::Expired(entry)
            | ChangeKind::Unmatched(entry) => previous = self.entries.remove(entry.key()),
            ChangeKind::Reset => (self.entries, self.bytes) = (BTreeMap::new(), 0),
            ChangeKind::Progress => self.progress = Instant::now(),
        }

        self.bytes += current.as_deref().map_or(0, Entry::size);
        self.bytes -= previous.as_deref().map_or(0, Entry::size);
        CacheChange::new(previous.as_ref(), current.as_ref())
    }

    fn check(&self, limits: &Limits) -> Result<()> {
        for (unit, actual, allowed) in
            [("keys", self.entries.len(), limits.max_keys), ("bytes", self.bytes, limits.max_bytes)]
        {
            if actual > allowed {
                let message = format!(
                    "the cache of {:?} has {actual} {unit}, but max_{unit} is {allowed}; raise the limit or narrow the prefix",
                    limits.prefix
                );
                return Err(Error::new(Code::OutOfRange, "CACHE_TOO_LARGE", message));
            }
        }
        Ok(())
    }
}

/// The background task's side of a cache.
struct Updater {
    state: Arc<RwLock<Result<Contents>>>,
    limits: Limits,
    callback: Option<Callback>,
    /// Weak, so that dropping the application's last clone ends the task.
    cache: Weak<Shared>,
}

impl Updater {
    async fn follow(&self, changes: &mut ResultStream<Change>) -> Result<std::convert::Infallible> {
        // The changes since the last progress event, which may be only a part of a transaction.
        let mut pending = Vec::new();
        loop {
            match changes.try_next().await?.ok_or_else(closed)?.kind {
                // Readers see the old state until the new state is complete.
                ChangeKind::Reset => {
                    pending.clear();
                    let last_valid = |key: &str| {
                        self.state.read().as_ref().ok()?.entries.get(key).map(|it| Entry::clone(it))
                    };
                    self.replace(Contents::load(changes, &self.limits, last_valid).await?)?;
                }
                change if self.limits.rejected_key(&change)?.is_some() => {}
                ChangeKind::Progress => {
                    pending.push(ChangeKind::Progress);
                    self.publish(std::mem::take(&mut pending))?;
                }
                change => pending.push(change),
            }
        }
    }

    /// Applies `changes` atomically, and then reports them.
    fn publish(&self, changes: Vec<ChangeKind>) -> Result<()> {
        let applied = self.update(|contents| {
            let applied: Vec<_> = changes.into_iter().filter_map(|it| contents.apply(it)).collect();
            contents.check(&self.limits).map(|()| applied)
        })??;
        self.notify(&applied)
    }

    fn replace(&self, new: Contents) -> Result<()> {
        let differences = match &*self.state.read() {
            Ok(old) if self.callback.is_some() => CacheChange::between(&old.entries, &new.entries),
            _ => Vec::new(),
        };

        self.update(|contents| std::mem::replace(contents, new))?;
        self.notify(&differences)
    }

    /// Calls the callback for each change, unless the cache is closed first. The state is unlocked, so
    /// that the callback can use the cache.
    fn notify(&self, changes: &[CacheChange]) -> Result<()> {
        let Some(callback) = &self.callback else { return Ok(()) };

        for change in changes {
            let cache = Cache(self.cache.upgrade().ok_or_else(closed)?);
            cache.read(|_| ())?;
            callback.call(&cache, change)?;
        }
        Ok(())
    }

    fn update<T>(&self, update: impl FnOnce(&mut Contents) -> T) -> Result<T> {
        self.state.write().as_mut().map(update).map_err(|error| error.clone())
    }
}

impl Drop for Updater {
    /// Closes the cache, which would otherwise serve stale entries after its runtime has shut down.
    fn drop(&mut self) {
        let mut state = self.state.write();
        if state.is_ok() {
            let message = "the cache's runtime has shut down; open a new cache in this runtime";
            *state = Err(Error::new(Code::Cancelled, "CLIENT_CLOSED", message));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;
    use crate::api::change::ChangeQueue;
    use crate::proto::v1::{Event, EventKind, Item, WatchResponse};

    #[tokio::test]
    async fn changes_and_resets_become_visible_only_at_a_token() {
        let (sender, receiver) = tokio::sync::mpsc::channel(8);
        let mut changes = ResultStream::unfold(receiver, |mut receiver| async move {
            Ok(receiver.recv().await.map(|change| (change, receiver)))
        });
        let mut queue = ChangeQueue::new("", true);
        let mut send = |reset, key: &str, token: &str| {
            let item = Some(Item { key: key.into(), ..Item::default() });
            let events = vec![Event { kind: EventKind::Put.into(), item }];
            queue.receive(WatchResponse { reset, events, token: token.into() }).expect("valid");
            while let Some(change) = queue.pop() {
                sender.try_send(change).expect("the channel has capacity");
            }
        };
        let limits = Limits { prefix: String::new(), max_keys: 2, max_bytes: 2, validator: None };
        send(false, "a", "1");
        let state = Arc::new(RwLock::new(Contents::load(&mut changes, &limits, |_| None).await));

        let client = crate::ClientBuilder::isolated("node.example:1").build().expect("valid");
        let shared = Arc::new(Shared {
            client,
            prefix: String::new(),
            state: state.clone(),
            task: OnceLock::new(),
        });
        let calls = Arc::new(Mutex::new(String::new()));
        let recorded = calls.clone();
        let builder = shared.client.cache("").on_change(move |cache, change| {
            assert_eq!(cache.get(&change.key)?, change.current);
            recorded.lock().push_str(&change.key);
            Ok(())
        });

        let updater =
            Updater { state, limits, callback: builder.callback, cache: Arc::downgrade(&shared) };
        let mut following = Box::pin(updater.follow(&mut changes));
        for (reset, key, token, expected) in [
            (true, "b", "", "a"),
            (true, "c", "", "a"),
            (false, "d", "2", "cd"),
            (true, "c", "3", "c"),
            (false, "e", "", "c"),
            (false, "c", "4", "ce"),
        ] {
            send(reset, key, token);
            assert!(poll!(&mut following).is_pending());
            let keys =
                updater.update(|contents| contents.entries.keys().cloned().collect::<String>());
            assert_eq!(keys.expect("the cache is open"), expected);
        }

        // The second reset removes d, and leaves c unchanged.
        assert_eq!(*calls.lock(), "acdde");
    }
}
