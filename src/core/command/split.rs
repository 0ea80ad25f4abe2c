//! The commands of a resharding, which copies the rows of the **source** shards into the **target**
//! shards. A restore uses the same steps to fill its targets.
//!
//! Copy attempts have increasing numbers, which act as fencing tokens: a step of an older attempt is
//! rejected whenever it arrives. Steps are idempotent. `node/controller` proposes the steps, and
//! `state_machine/split` applies them.

use bytes::Bytes;

use crate::types::Version;

/// One step of a shard split, applied to the source or to a target shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Split {
    /// Starts an attempt to copy the source shard's data. The source shard accepts writes during
    /// the copy, even if an earlier attempt had closed it for writes.
    Begin {
        /// The sequence number of the split attempt.
        attempt: u64,
    },
    /// A source stops accepting writes. A draining source rejects this step while it holds a
    /// prepared transaction.
    Close {
        /// The sequence number of the split attempt.
        attempt: u64,
    },
    /// A target shard discards all its data, and waits for the data that this split attempt copies.
    Receive {
        /// The sequence number of the split attempt.
        attempt: u64,
    },
    /// A target shard receives a batch of rows.
    Rows {
        /// The sequence number of the split attempt.
        attempt: u64,
        /// The batch's sequence number within this attempt and shard, starting at 0.
        number: u64,
        /// The key/value pairs copied from the source shard's storage engine.
        rows: Vec<CopiedRow>,
    },
    /// Aligns a target shard's clock (the time used for TTL checks) with the source shard's clock,
    /// so that a key which has expired in the source does not reappear in the target. Needs cluster
    /// version 3.
    ///
    /// On the first `AlignClock` step of a split attempt, the target shard records its current time
    /// as the *origin*, from which the TTLs of all copied rows are measured. Every `AlignClock`
    /// step advances the target's clock to at least `elapsed_ms` after the origin.
    AlignClock {
        /// The sequence number of the split attempt.
        attempt: u64,
        /// Milliseconds by which the source's clock has advanced since just before the attempt's
        /// first `AlignClock` step.
        elapsed_ms: u64,
    },
    /// A target shard has received all rows, and starts accepting writes.
    Serve {
        /// The sequence number of the split attempt.
        attempt: u64,
        /// The last key version that the source shard assigned. The target shard assigns higher
        /// versions to its own writes.
        last_version: Version,
    },
}

/// The steps that a restore never uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reshard {
    /// A source rejects new Prepare steps, so that it can close without any lock. It serves all
    /// other commands. A [`Split::Begin`] with a higher number ends the drain.
    Drain {
        /// The number of the source's last [`Split::Begin`].
        attempt: u64,
    },
    /// A target receives a batch of rows from one of its sources.
    Rows {
        /// The number of the target's last [`Split::Receive`] or [`Reshard::Resume`].
        attempt: u64,
        /// The position of the source in its layout.
        source: u32,
        /// The batch's sequence number for this attempt, source and target, starting at 0.
        number: u64,
        /// The key/value pairs copied from the source's storage engine.
        rows: Vec<CopiedRow>,
    },
    /// A source or a target prepares its change log for readers that continue across the switch.
    ContinueLog {
        /// The number of the shard's last [`Split::Begin`] or [`Split::Receive`].
        attempt: u64,
    },
    /// A source stores how far it has been copied, unless it has a later checkpoint.
    Checkpoint {
        /// The copier's attempt.
        attempt: u64,
        /// Orders the checkpoints of one attempt.
        sequence: u64,
        /// The copier's state, which the state machine does not interpret.
        state: Bytes,
    },
    /// A target keeps the rows and the clock origin of `copy`, and receives the rows of `attempt`.
    /// If both numbers are equal, the target records that later attempts may do so.
    Resume {
        /// The attempt that sends the next rows.
        attempt: u64,
        /// The number of the target's last [`Split::Receive`].
        copy: u64,
    },
    /// A resumed target removes some of its leases, before it receives any row. The step counts as
    /// rejected while leases remain.
    DropLeases {
        /// The number of the target's last [`Reshard::Resume`].
        attempt: u64,
    },
}

impl Reshard {
    /// Returns the step's fencing token.
    pub const fn attempt(&self) -> u64 {
        match *self {
            Self::Drain { attempt }
            | Self::Rows { attempt, .. }
            | Self::ContinueLog { attempt }
            | Self::Checkpoint { attempt, .. }
            | Self::Resume { attempt, .. }
            | Self::DropLeases { attempt } => attempt,
        }
    }

    /// Returns the size in bytes of the data that this step carries.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Rows { rows, .. } => rows.iter().map(CopiedRow::size_bytes).sum(),
            Self::Checkpoint { state, .. } => state.len(),
            _ => 0,
        }
    }
}

/// A raw key/value pair copied from the storage engine of the shard that is being split.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedRow {
    /// The key in the engine.
    pub key: Bytes,
    /// The value in the engine; `None`: the source has deleted the row.
    pub value: Option<Bytes>,
    /// Milliseconds until the row expires, or `None` if it never expires. The TTL starts at the
    /// time that the first [`Split::AlignClock`] step recorded. If the split attempt had no
    /// `AlignClock` step, the TTL starts at the timestamp of the log entry that carries the row.
    pub lives_ms: Option<u64>,
}

impl Split {
    /// Returns the total size in bytes of the key/value pairs that this step carries.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Rows { rows, .. } => rows.iter().map(CopiedRow::size_bytes).sum(),
            _ => 0,
        }
    }
}

impl CopiedRow {
    /// Returns the size of the row, including its encoding overhead.
    pub fn size_bytes(&self) -> usize {
        16 + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}
