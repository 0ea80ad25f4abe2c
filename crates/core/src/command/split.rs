//! The steps that copy the rows of one shard into others.
//!
//! One shard is the **source**. Attempts to copy it are numbered, and later ones have larger
//! numbers. A step of an earlier attempt is refused, whenever it arrives. A step that comes twice
//! has an effect once. `node/controller/splitting` takes the steps, `state_machine/split` applies
//! them.

use bytes::Bytes;

use crate::types::Version;

/// See the [module](self).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Split {
    /// The source takes writes during this attempt, even if an earlier attempt had closed it.
    Begin {
        /// The attempt.
        attempt: u64,
    },
    /// The source takes no more writes.
    Close {
        /// The attempt.
        attempt: u64,
    },
    /// A new shard forgets all rows, and waits for those of this attempt.
    Receive {
        /// The attempt.
        attempt: u64,
    },
    /// A new shard gets rows.
    Rows {
        /// The attempt.
        attempt: u64,
        /// Counts these steps of the attempt in this shard, from 0.
        number: u64,
        /// The rows.
        rows: Vec<CopiedRow>,
    },
    /// Aligns the clock of a new shard with that of the source, so that a key which has expired
    /// in the source does not reappear. Needs cluster version 3.
    ///
    /// The first such step of an attempt makes the new shard's time the *origin*, from which the
    /// lifetimes of all copied rows count. Every such step advances the clock to at least
    /// `elapsed_ms` after the origin.
    AlignClock {
        /// The attempt.
        attempt: u64,
        /// Milliseconds by which the source's clock has advanced since before the first step.
        elapsed_ms: u64,
    },
    /// A new shard has all rows, and takes writes.
    Serve {
        /// The attempt.
        attempt: u64,
        /// The newest version that the source gave out. Those of the new shard follow it.
        last_version: Version,
    },
}

/// A row as the source has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedRow {
    /// The key in the engine.
    pub key: Bytes,
    /// The value in the engine; `None`: the source has deleted the row.
    pub value: Option<Bytes>,
    /// Milliseconds until the row expires; `None`: never. They count from the origin of
    /// [`Split::AlignClock`], or without one from the entry that carries the row.
    pub lives_ms: Option<u64>,
}

impl Split {
    /// Returns the bytes of all rows.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Rows { rows, .. } => rows.iter().map(CopiedRow::size_bytes).sum(),
            _ => 0,
        }
    }
}

impl CopiedRow {
    /// Returns the bytes of the row, with those around it.
    pub fn size_bytes(&self) -> usize {
        16 + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}
