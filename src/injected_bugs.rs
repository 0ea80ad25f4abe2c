//! Bugs that simulations inject. A simulation that does not find them would prove nothing.
//!
//! Each bug is a short cut that somebody could take in the code. In a build without tests [`is`] is
//! constant, and the short cuts are gone.

#[cfg(test)]
use std::cell::Cell;

use crate::util::time::Timestamp;

/// A short cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests plant one"))]
pub(crate) enum Bug {
    /// The log is not synced: written data counts as durable.
    SkippedSync,
    /// A vote is not durable when it is given.
    UnsyncedVote,
    /// A leader takes silence for consent, and acknowledges entries without a majority.
    CommitAlone,
    /// A write with an unknown outcome is sent again without a request id.
    BlindRepeat,
    /// Repeats of a request id are applied again.
    NoDedup,
    /// Each replica applies entries with the time of its own clock.
    LocalClock,
    /// A leader stamps the time of its wall clock.
    RawClock,
    /// The leader reads without asking a quorum if it still leads.
    UnconfirmedRead,
    /// A leader forgets commits that it has announced and not applied.
    ForgottenCommit,
    /// A confirmation also serves reads that came after it was asked for.
    LateRead,
    /// The log is purged up to the last applied entry, flushed or not.
    EarlyPurge,
    /// A replica that was just restarted votes at once.
    NoQuarantine,
    /// A node erases a replica because its own copy of the state does not name it.
    BlindErase,
    /// A node does not remember which replicas it has erased.
    NoTombstone,
    /// A shard that a split has closed answers reads.
    ReadClosed,
    /// A split does not copy what changes meanwhile.
    CopyOnce,
    /// Writes go on while a backup of several shards begins.
    NoHold,
    /// A range delete does not count the bytes of rows that were written earlier in its chunk.
    ChunkDependentDelete,
    /// Only the bytes that an entry carries are bounded, not the bytes that it writes.
    UnboundedEntry,
    /// A node that has not loaded the cluster version stores a batch shard by shard.
    VersionNotLoaded,
    /// A batch that waits while its shard is split is then stored shard by shard.
    TornBatchAtSplit,
    /// A snapshot read of several keys that a split overtakes continues shard by shard.
    TornSnapshotAtSplit,
    /// A retried batch is not recognised once a split has made it a cross-shard transaction.
    BatchRetryAfterSplit,
    /// A copied key's remaining lifetime counts from its arrival at the new shard.
    RelativeExpiryAtSplit,
    /// A snapshot hides a locked key whose ttl is over, although the key still exists.
    LockedKeyExpiresInSnapshot,
    /// A read takes what is under the lock of a transaction that has committed elsewhere.
    SkippedLocks,
    /// A transaction is aborted in some shards although its home may commit it.
    BlindAbort,
    /// Locks end after some time, whatever the home has decided.
    ExpiredLocks,
    /// A shard follows a decision that names another vote than that of its lock.
    UncomparedVote,
    /// A home forgets a decision that another shard has not followed yet.
    EarlyForget,
    /// A home commits a transaction after its time.
    LateCommit,
    /// The state machine trusts that leaders propose no write of a locked key.
    TrustedLeader,
    /// A key expires although a transaction has checked it.
    CheckedKeyExpires,
    /// A snapshot takes the present decisions of a home, and not those of its view.
    PresentDecisions,
    /// A watcher gets a token while its state has only a part of a transaction.
    EarlyToken,
    /// An AppendEntries request carries the commit index of a later leader than its sender.
    LaterCommit,
    /// A leadership transfer of an earlier leader overrides the lease of the current leader.
    StaleTransfer,
    /// Reads trust openraft's record of when a quorum last acknowledged the leader.
    StaleAcknowledgement,
    /// A follower acknowledges a redundant snapshot before the covered entries are durable.
    EarlySnapshotResponse,
    /// A standalone replica keeps committing commands after it was stopped.
    AppendAfterStop,
    /// A replica sleeps on although no pulse names it.
    DeepSleep,
    /// Versions continue a fixed distance above those of a backup, however often it is restored.
    FixedVersionGap,
    /// A restore discards the request ids of the backup.
    DroppedRequestIds,
    /// A leader removes a voter although the remaining voters have no responding majority.
    RemovalWithoutQuorum,
}

#[cfg(test)]
thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static BEFORE_CHUNK: Cell<u64> = const { Cell::new(0) };
}

/// True if the running thread has this bug.
#[cfg(test)]
pub(crate) fn is(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

/// True if the running thread has this bug.
#[cfg(not(test))]
pub(crate) const fn is(_: Bug) -> bool {
    false
}

/// The time at which an entry with this stamp is applied.
#[cfg(test)]
pub(crate) fn stamp(stamp: Timestamp) -> Timestamp {
    if !is(Bug::LocalClock) {
        return stamp;
    }
    thread_local! {
        static BEGINNING: tokio::time::Instant = tokio::time::Instant::now();
    }
    stamp.saturating_add(BEGINNING.with(tokio::time::Instant::elapsed))
}

/// The time at which an entry with this stamp is applied.
#[cfg(not(test))]
pub(crate) const fn stamp(stamp: Timestamp) -> Timestamp {
    stamp
}

/// Records the last version before a chunk of entries, for [`Bug::ChunkDependentDelete`].
#[cfg(test)]
pub(crate) fn begin_chunk(last_version: impl FnOnce() -> u64) {
    BEFORE_CHUNK.set(last_version());
}

/// Records the last version before a chunk of entries, for [`Bug::ChunkDependentDelete`].
#[cfg(not(test))]
pub(crate) fn begin_chunk(_: impl FnOnce() -> u64) {}

/// True if [`Bug::ChunkDependentDelete`] leaves out the bytes of the row with `version`.
#[cfg(test)]
pub(crate) fn is_uncounted(version: u64) -> bool {
    is(Bug::ChunkDependentDelete) && version > BEFORE_CHUNK.get()
}

/// True if [`Bug::ChunkDependentDelete`] leaves out the bytes of the row with `version`.
#[cfg(not(test))]
pub(crate) const fn is_uncounted(_: u64) -> bool {
    false
}

/// Runs `work` with an injected bug.
#[cfg(test)]
pub(crate) fn with<T>(bug: Bug, work: impl FnOnce() -> T) -> T {
    struct Remove;
    impl Drop for Remove {
        fn drop(&mut self) {
            INJECTED.set(None);
        }
    }
    INJECTED.set(Some(bug));
    let _remove = Remove;
    work()
}
