//! The callbacks of a prefix cache.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Code;

use super::{Cache, Entry, Error, Result};

/// A change that a [`Cache`] has applied; see [`on_change`](crate::builders::OpenCache::on_change).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheChange {
    /// The key that changed.
    pub key: String,
    /// The entry before the change, or `None` if the key is new to the cache.
    pub previous: Option<Arc<Entry>>,
    /// The entry after the change, or `None` if the key has left the cache.
    pub current: Option<Arc<Entry>>,
}

impl CacheChange {
    /// Returns `None` if the entries are the same. The remaining TTL is ignored, because it depends on
    /// when an entry was read.
    pub(super) fn new(previous: Option<&Arc<Entry>>, current: Option<&Arc<Entry>>) -> Option<Self> {
        if let (Some(previous), Some(current)) = (previous, current)
            && previous.version() == current.version()
            && previous.item.content == current.item.content
        {
            return None;
        }

        let key = previous.or(current)?.key().to_owned();
        Some(Self { key, previous: previous.cloned(), current: current.cloned() })
    }

    /// Returns the differences between two states, removals first.
    pub(super) fn between(
        old: &BTreeMap<String, Arc<Entry>>,
        new: &BTreeMap<String, Arc<Entry>>,
    ) -> Vec<Self> {
        let removed = old.keys().filter(|key| !new.contains_key(*key));
        removed.chain(new.keys()).filter_map(|key| Self::new(old.get(key), new.get(key))).collect()
    }
}

type Function = dyn FnMut(&Cache, &CacheChange) -> Result<(), Box<dyn std::error::Error>> + Send;

/// The application's function, which the clones of a builder share.
#[derive(Clone)]
pub(super) struct Callback(pub(super) Arc<Mutex<Function>>);

impl Callback {
    /// Calls the function, and converts its error or panic into the cache's final error.
    pub(super) fn call(&self, cache: &Cache, change: &CacheChange) -> Result<()> {
        let cause = match catch_unwind(AssertUnwindSafe(|| self.0.lock()(cache, change))) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it panicked".to_owned(),
        };

        let message = format!(
            "the cache's on_change callback failed for {:?}: {cause}; fix the cause and open a new cache",
            change.key
        );
        Err(Error::new(Code::Unknown, "CALLBACK_FAILED", message))
    }
}

impl fmt::Debug for Callback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callback").finish_non_exhaustive()
    }
}

/// The check of [`validate`](crate::builders::OpenCache::validate), which returns whether an entry is
/// valid, and reports it otherwise.
#[derive(Clone)]
pub(super) struct Validator(pub(super) Arc<dyn Fn(&Entry) -> bool + Send + Sync>);

impl Validator {
    /// Converts a panic of the application's code into the cache's final error.
    pub(super) fn accepts(&self, entry: &Entry) -> Result<bool> {
        catch_unwind(AssertUnwindSafe(|| self.0(entry))).map_err(|_| {
            let message = format!(
                "the cache's validation panicked for {:?}; fix the cause and open a new cache",
                entry.key()
            );
            Error::new(Code::Unknown, "CALLBACK_FAILED", message)
        })
    }
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator").finish_non_exhaustive()
    }
}
