//! Collects evidence of corruption from the readers that bypass the engine.
//!
//! An engine records the corruption that its own reads find. A snapshot, a node copy or a key
//! conversion reads whole files instead, and its failure may also have another cause, such as the
//! receiver's disk. It therefore only raises a suspicion, which the node checks with a scrub
//! (`node/corruption/scrub.rs`).

use std::sync::atomic::{AtomicBool, Ordering};

/// What is known about corruption in a replica's files.
#[derive(Debug, Default)]
pub(crate) struct Suspicion {
    is_raised: AtomicBool,
    is_confirmed: AtomicBool,
}

impl Suspicion {
    /// Requests a scrub.
    pub(crate) fn raise(&self) {
        self.is_raised.store(true, Ordering::Relaxed);
    }

    /// Returns true if a scrub was requested since the last call.
    pub(crate) fn take(&self) -> bool {
        self.is_raised.swap(false, Ordering::Relaxed)
    }

    /// Records that the scrub has found corruption.
    pub(crate) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Relaxed)
    }
}
