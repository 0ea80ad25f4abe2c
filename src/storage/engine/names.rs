//! Tracks which engine names are in use, so that an engine cannot be opened twice, or be removed or
//! replaced while it is open.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Error, Result, check_name};

/// The set of engine names that are in use. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub(super) struct NamesInUse(Arc<Mutex<BTreeSet<String>>>);

/// A guard that marks an engine name as in use until the guard is dropped.
#[derive(Debug)]
pub(super) struct NameGuard {
    names: NamesInUse,
    name: String,
}

impl NamesInUse {
    /// Claims `name`. Returns [`Error::Invalid`] if the name is invalid or already in use.
    pub(super) fn claim(&self, name: &str) -> Result<NameGuard> {
        check_name(name)?;
        if self.0.lock().insert(name.to_owned()) {
            return Ok(NameGuard { names: self.clone(), name: name.to_owned() });
        }
        Err(Error::Invalid(format!("engine {name:?} is already open")))
    }
}

impl NameGuard {
    /// Returns the name.
    pub(super) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for NameGuard {
    fn drop(&mut self) {
        self.names.0.lock().remove(&self.name);
    }
}
