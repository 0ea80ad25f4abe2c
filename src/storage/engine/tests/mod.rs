//! The conformance suite that every engine must pass: golden scripts (`script`), randomized
//! comparison with a map (`model`), each clause of the contract (`contract`), and concurrency tests
//! (`concurrent`). On-disk engines also pass `full_disk`.
//!
//! To add an engine, define a [`Subject`] and add it to [`on_each_engine`].

mod concurrent;
mod contract;
pub(crate) mod full_disk;
mod model;
pub(super) mod scans;
mod script;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;

use super::lsm::{LsmEnvironment, LsmOptions};
use super::memory::MemoryEnvironment;
use super::sled::{SledEnvironment, SledOptions};
use super::{Environment, Result, StorageEngine};
use crate::util::fs::RealFileSystem;

/// An engine under test.
pub(crate) struct Subject {
    /// The expected [`Environment::kind`].
    pub(crate) kind: &'static str,
    /// Opens the environment in a directory.
    pub(crate) open: fn(&Path) -> Result<Arc<dyn Environment>>,
    /// True if the environment keeps its data when it is reopened.
    pub(crate) keeps_files: bool,
    /// True if the engine's status reports exact `keys` and `bytes` counts as soon as a write has
    /// returned.
    pub(crate) counts_exactly: bool,
}

pub(crate) const MEMORY: Subject = Subject {
    kind: "memory",
    open: |_| Ok(Arc::new(MemoryEnvironment::new())),
    keeps_files: false,
    counts_exactly: true,
};

pub(crate) const SLED: Subject = Subject {
    kind: "sled",
    open: |directory| Ok(Arc::new(SledEnvironment::open(directory, SledOptions::default())?)),
    keeps_files: true,
    counts_exactly: true,
};

pub(crate) const LSM: Subject = Subject {
    kind: "lsm",
    open: |directory| open_lsm(directory, LsmOptions::new(rand::random())),
    keeps_files: true,
    counts_exactly: false,
};

/// Uses random, tiny options on each open, so that flushes, compactions and log rotations are
/// frequent.
pub(crate) const LSM_TINY: Subject = Subject {
    kind: "lsm",
    open: |directory| {
        let seed = rand::random();
        println!("LSM options of seed {seed}");
        open_lsm(directory, LsmOptions::tiny(seed))
    },
    keeps_files: true,
    counts_exactly: false,
};

fn open_lsm(directory: &Path, options: LsmOptions) -> Result<Arc<dyn Environment>> {
    let fs = Arc::new(RealFileSystem);
    Ok(Arc::new(LsmEnvironment::open(fs, directory, options)?))
}

/// Generates one test per engine for each function that takes a [`Subject`], so that a failure
/// names both the engine and the test.
macro_rules! on_each_engine {
    ($($(#[$attribute:meta])* $scenario:ident),* $(,)?) => {
        mod memory {
            $(#[test] $(#[$attribute])* fn $scenario() { super::$scenario(&$crate::engine::tests::MEMORY); })*
        }
        mod sled {
            $(#[test] $(#[$attribute])* fn $scenario() { super::$scenario(&$crate::engine::tests::SLED); })*
        }
        mod lsm {
            $(#[test] $(#[$attribute])* fn $scenario() { super::$scenario(&$crate::engine::tests::LSM); })*
        }
        mod lsm_tiny {
            $(#[test] $(#[$attribute])* fn $scenario() { super::$scenario(&$crate::engine::tests::LSM_TINY); })*
        }
    };
}
pub(crate) use on_each_engine;

/// An environment in a directory of its own, which can be closed and opened again.
pub(crate) struct Home {
    pub(crate) subject: &'static Subject,
    directory: TempDir,
    environment: Option<Arc<dyn Environment>>,
}

impl Home {
    pub(crate) fn new(subject: &'static Subject) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut home = Self { subject, directory, environment: None };
        home.start();
        home
    }

    fn start(&mut self) {
        let opened = (self.subject.open)(&self.data()).expect("the environment opens");
        self.environment = Some(opened);
    }

    /// Returns the directory of the environment.
    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Returns the path `name` in the temporary directory, next to the environment's directory.
    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn environment(&self) -> &dyn Environment {
        self.environment.as_deref().expect("it is open")
    }

    pub(crate) fn open(&self, name: &str) -> Arc<dyn StorageEngine> {
        self.environment().open(name).expect("the engine opens")
    }

    /// Closes the environment, whose engines must be closed, and opens it again. An environment
    /// without files stays open.
    pub(crate) fn reopen(&mut self) {
        if self.subject.keeps_files {
            self.environment = None;
            self.start();
        }
    }
}

/// All files below `directory`, sorted.
pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}
