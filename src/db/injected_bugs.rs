//! Known bugs that tests inject to validate the simulations: a simulation that cannot find them
//! proves nothing.
//!
//! Each bug is a plausible shortcut in the code. Outside tests and the `simulation` feature, [`is`] is
//! constant false, so the buggy branches are compiled out.

#[cfg(any(test, feature = "simulation"))]
use std::cell::Cell;

use kvstore_storage::util::time::Timestamp;

/// An injectable bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// The log is not synced: written data counts as durable.
    SkippedSync,
    /// The change log omits touches, so restore points miss changed expiry times.
    UnloggedTouch,
    /// The retry of an enqueue may have another primary shard than the first attempt.
    MovedRetry,
    /// A transaction finishes a job without checking its claim.
    UncheckedClaim,
    /// A feed stores its token before the changes that precede the token.
    TokenBeforeChunks,
    /// A change log is trimmed regardless of the feeds.
    UnpinnedLog,
    /// A restore point omits locked keys, and so the unfinished parts of committed transactions.
    UnexportedLocks,
    /// A restore point assumes that its base contains everything up to the previous point.
    UnanchoredBase,
    /// A restore point that follows several switches skips the change logs of the layouts between them.
    UnexportedLayout,
    /// A restore compares an expiry time from before a switch with the clock of a later shard.
    UnconvertedExpiry,
    /// The first restore point after a switch does not list the leases of the new shards.
    UnlistedMovedLeases,
    /// A Raft vote is granted before it is durable.
    UnsyncedVote,
    /// A leader treats a missing response as success, and commits entries without a quorum.
    CommitWithoutQuorum,
    /// A peer call times out although its bytes are still in transit, and is sent again.
    FixedTransferTimeout,
    /// Writes are proposed regardless of the bytes that are already in flight.
    UnlimitedWriteWindow,
    /// A leader sends no heartbeat while the response to the previous one is outstanding.
    IgnoredLateHeartbeat,
    /// A write with an unknown outcome is retried without a request id.
    BlindRetry,
    /// A session's writes of one key travel in separate batches, which are retried independently.
    UnorderedRetry,
    /// Retries with the same request id are applied again.
    NoDedup,
    /// A write with an earlier number than its slot's latest is applied again.
    AppliedLateDuplicate,
    /// A merged shard keeps the slot's row that was copied last, instead of the highest number.
    OverwrittenSlot,
    /// Each replica applies entries using its own clock.
    LocalClock,
    /// A leader timestamps entries with its raw wall clock.
    RawClock,
    /// A leader counts downtime by its own wall clock, without asking the other voters.
    DowntimeWithoutQuorum,
    /// The correction of a wall clock that was behind counts as downtime.
    CorrectionIsDowntime,
    /// A replica's guess of the time counts although the group has chosen another time since.
    OutdatedGuess,
    /// The leader serves reads without confirming its leadership with a quorum.
    UnconfirmedRead,
    /// A leader's read index omits entries that the leader has reported to followers as committed,
    /// but has not applied yet.
    ForgottenCommit,
    /// A read reuses a ReadIndex quorum check that started before the read arrived.
    LateRead,
    /// As `LateRead`, in the checks that the groups of a node run together.
    LateSharedRead,
    /// The log is purged up to the last applied entry, flushed or not.
    EarlyPurge,
    /// A node erases a replica just because its local copy of the cluster state does not list it.
    BlindErase,
    /// A node keeps no tombstones for the replicas that it has erased.
    NoTombstone,
    /// A shard still serves reads after it was closed for the last phase of a split.
    ReadClosed,
    /// A split does not copy the changes made during its initial copy.
    CopyOnce,
    /// A multi-shard backup starts without a write barrier.
    NoWriteBarrier,
    /// A snapshot or backup does not confirm that its shards' leaders were current.
    UnconfirmedCut,
    /// A range delete does not count the bytes of rows that were written earlier in the same chunk
    /// (a group of log entries that are applied together).
    ChunkDependentDelete,
    /// The size limit covers only a log entry's own size, not the data that applying it writes.
    UnboundedEntry,
    /// Entries are admitted and applied without regard to the memory of the nodes.
    UnmeteredMemory,
    /// A leader charges only the size of a command, and not the documents that it rewrites.
    UnchargedRewrites,
    /// A batch that was waiting during a split is stored non-atomically across the child shards.
    TornBatchAtSplit,
    /// If a shard is split during a multi-key snapshot read, the read continues on each child shard
    /// separately, and no longer sees a single point in time.
    TornSnapshotAtSplit,
    /// A retried batch is not recognised once a split has made it a cross-shard transaction.
    BatchRetryAfterSplit,
    /// When a split copies a key, the remaining TTL is measured from the key's arrival at the child
    /// shard, so the key expires late.
    RelativeExpiryAtSplit,
    /// A snapshot hides a locked key whose ttl is over, although the key still exists.
    LockedKeyExpiresInSnapshot,
    /// A read ignores the lock of a transaction that has committed in another shard, and returns
    /// the old value.
    SkippedLocks,
    /// A repeated point-in-time read ignores the locks that its first attempt did not encounter.
    IgnoredLaterLocks,
    /// A cross-shard read ignores the transactions that run between its reads of two shards.
    IgnoredConcurrentTxns,
    /// A watch delivers each shard's part of a transaction separately.
    TornTxnInWatch,
    /// A watch that starts now delivers the rest of the transactions that it has partly missed.
    TornWatchStart,
    /// A write whose deadline passes after it was proposed is reported as not applied.
    TimeoutAsRejection,
    /// The pages of a scan, a count or an aggregation show different states.
    JobWithoutSnapshot,
    /// A transaction is aborted in some participants although its primary shard may commit it.
    BlindAbort,
    /// A retried transaction or Commit returns the current values instead of the original values.
    RereadAfterCommit,
    /// Locks expire after a timeout, regardless of the primary shard's decision.
    ExpiredLocks,
    /// A participant applies a decision whose prepare sequence number differs from that of its
    /// lock.
    UncomparedVote,
    /// A primary shard discards a decision that a participant has not applied yet.
    EarlyForget,
    /// A primary shard commits a transaction after its time window has ended.
    LateCommit,
    /// The state machine skips its lock check, and assumes that leaders never propose a write to a
    /// locked key.
    TrustedLeader,
    /// A key expires while a transaction holds a lock on it for a condition check.
    CheckedKeyExpires,
    /// A snapshot uses a primary shard's latest commit decisions instead of the decisions that
    /// existed when the snapshot was taken.
    PresentDecisions,
    /// A snapshot keeps its id when it takes its view on another replica after a timeout.
    ReusedSnapshotId,
    /// A watcher gets a token while its initial snapshot contains only part of a transaction.
    EarlyToken,
    /// Reads rely on openraft's record of the last quorum acknowledgement, which can include
    /// responses that followers sent before the read began.
    StaleAcknowledgement,
    /// A leader whose successor does not take over waits for an election.
    AbandonedTransfer,
    /// A node is ready as soon as its groups have leaders, although its replicas lack their data.
    ReadyBeforeCatchUp,
    /// A snapshot transfer stays throttled although no write can commit without its recipient.
    ThrottledQuorum,
    /// A standalone replica keeps committing commands after it was stopped.
    AppendAfterStop,
    /// A replica stays quiesced although its leader's node no longer sends heartbeats for it.
    DeepSleep,
    /// Nodes do not monitor their health, so a degraded node keeps its leaderships.
    UnmonitoredHealth,
    /// Nodes do not compare their links, so a badly connected node keeps or regains its leaderships.
    UncomparedLinks,
    /// A link is judged only by its shortest round trip, which hides packet loss.
    IgnoredJitter,
    /// A node blames its network for delays that its own traffic or CPU load causes.
    SelfInflictedJitter,
    /// A briefly slow node is degraded, although its peers are slow just as often.
    HastyDegradation,
    /// A crash hint starts an election immediately, although the leader has not waived its lease.
    HintOverridesLease,
    /// A leader serves lease reads after it has waived its lease.
    WaivedLeaseRead,
    /// A voter supports an early election without a crash hint of its own.
    HintWithoutQuorum,
    /// Crash hints about a peer still count after one of them was false.
    RepeatedFalseHint,
    /// A peer's silence still counts after it has caused a premature election.
    RepeatedShortSilence,
    /// A forwarded request waits for a silent node although another node leads.
    AwaitedSilentNode,
    /// Every degraded node turns its clients away, however mild its fault and however few remain.
    EagerWithdrawal,
    /// A leadership transfer starts although entries are still in flight to the successor.
    UndrainedTransfer,
    /// A leader expires leases without checking that it could have committed their renewals.
    ExpiryDuringStall,
    /// Every restore of a backup starts assigning key versions at the same number, so two restores
    /// reuse each other's versions.
    FixedVersionGap,
    /// A restore discards the request ids of the backup.
    DroppedRequestIds,
    /// A leader removes a voter although no majority of the remaining voters is responding.
    /// Implies [`Self::UncheckedMove`].
    RemovalWithoutQuorum,
    /// A leader that steps down never completes the purge that it has postponed.
    AbandonedPurge,
    /// A corrupt replica is retired although no other replica is verified to be intact.
    UnverifiedSource,
    /// A move replaces a healthy voter with a copy of the leader, without comparing the replicas.
    UncheckedMove,
    /// A degraded node keeps serving clients, and its peers keep sending it reads and other work.
    DegradedNodeInUse,
    /// A renewal is acknowledged, but does not move the lease's deadline.
    IgnoredRenewal,
    /// A shard removes only one key of an ended lease in each log entry.
    PiecewiseLeaseRemoval,
    /// A page token lacks the last byte of its key.
    TruncatedPageToken,
    /// A split or a restore copies leased keys without their member rows, so the keys outlive their
    /// lease.
    DroppedLeaseMembers,
    /// In etcd mode, a progress response overtakes the events of a watch that is catching up.
    EarlyProgress,
    /// In etcd mode, trimming a change also removes the index entries of its puts, although those
    /// keys may not have been written since.
    TrimmedLiveKeys,
    /// A write that changes an indexed field does not delete the document's old index entry.
    StaleIndexEntry,
    /// Index rows lack their document's expiry time, so they outlive the document.
    ImmortalIndexEntry,
    /// A backfill step advances its cursor past a key that it has not indexed.
    SkippedBackfillKey,
    /// An array with too many elements has entries for its first elements, and no overflow entry.
    MissingOverflowEntry,
    /// A document with an array or an object in an indexed field has no hashed entry.
    MissingHashedEntry,
    /// A write that removes an element from an array does not delete the element's entry.
    StaleElementEntry,
    /// A query takes the sort key of an array, an object or a long string as proof of a match.
    TrustedInexactKey,
    /// An ordered page of a snapshot omits the write intents of committed transactions.
    UnorderedIntents,
    /// A source of a resharding closes although it holds a prepared transaction.
    CloseWithPreparedTxn,
    /// The targets of a resharding continue above the last version of the first source only.
    OneSourceVersion,
    /// The targets of a resharding align their clocks with the first source only.
    OneSourceClock,
    /// A copier ignores the time that its source's clock has lost in an election.
    UnmatchedOrigin,
    /// A resharding copies one replica's rows without comparing them with the other replicas.
    UnverifiedCopy,
    /// A leader resends a rejected snapshot without verifying its own files.
    IgnoredSuspicion,
    /// A resumed copy skips the changes that the source logged after the checkpoint.
    ResumeWithoutReplay,
    /// A copy resumes although the change log was trimmed beyond the checkpoint.
    ResumeAfterTrim,
    /// A resumed copy assumes that the targets have no rows beyond the checkpoint's cursor.
    ResumeKeepsLateRows,
    /// A resumed copy keeps the leases that the targets have.
    ResumeKeepsLeases,
    /// A resumed copy skips the request ids that were recorded after the checkpoint.
    ResumeWithoutRequestIds,
    /// A source does not log that an unlocked key has its TTL again.
    UnloggedUnlock,
    /// The move rate also applies to the rows that were written during the scan.
    ThrottledAppends,
    /// A resharding drops the fingerprint of a batch whose parts it merges into one target.
    MergedBatchWithoutFingerprint,
    /// A closed source reopens before the meta group has fenced the switch.
    ReopenWithoutFence,
    /// A node erases a retired source before it has copied the source's change log.
    EraseBeforeLogCopy,
    /// A copy of a retired log counts as complete before it is flushed.
    UnflushedLogCopy,
    /// A retired log counts as gone while its holders are unreachable.
    UnreachableLogIsGone,
    /// A node leaves the cluster before other nodes have copied its retired logs.
    LeaveWithoutLogHandover,
    /// A resharding copies until the disk rejects the clients' puts too.
    CopyTakesClientSpace,
    /// The disk space that a resharding needs is estimated without the index rows.
    EstimateWithoutIndexes,
    /// Each new attempt of a resharding restarts the timer that detects a stall.
    RetryCountsAsProgress,
    /// A closed source keeps expiring keys, which its targets expire again.
    ExpiryInClosedSource,
    /// A receiving target drops the keys that are due on its own clock, without an event.
    ExpiryInReceivingTarget,
    /// A copier does not forward its source's expiries, so the targets log them again.
    UnforwardedExpiry,
    /// The key history omits the writes of a cross-shard transaction in its participants.
    UnrecordedIntent,
    /// A version has the time at which its write arrived, and not that of the history clock.
    DatedOnArrival,
    /// A read of a past time does not stop the writes in flight from being dated before that time.
    UnclosedPastRead,
    /// The targets of a resharding start at the coordinator's time, which reads may have passed.
    LostClosedTime,
    /// A past read closes its time in a layout that has already been replaced, and reads the next one.
    ClosedInRetiredLayout,
    /// A step of a node's wall clock changes the time by which it dates writes.
    SteppedClock,
    /// A node that reaches only one peer takes the earlier of the two clocks for the cluster's time.
    EarlierClockWins,
    /// A history clock that a wrong wall clock has pushed into the future is never reset.
    FrozenHistoryClock,
    /// A prepared transaction does not store its user and comment.
    UnattributedIntent,
    /// The key history omits the removal of a key whose TTL or lease has run out.
    UnrecordedExpiry,
    /// An expired key still counts towards its quota.
    UncountedExpiry,
    /// A shard compares only its own usage with a quota.
    IgnoredQuotaMark,
    /// A Prepare step accepts writes that add to a full tenant.
    UncheckedPrepare,
    /// A watcher continues in the next layout before it has finished the retired change logs.
    SkippedRetiredLog,
    /// A watcher enters the next layout at the ends of its change logs instead of their starts.
    SkippedTargetHead,
}

#[cfg(any(test, feature = "simulation"))]
thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static BEFORE_CHUNK: Cell<u64> = const { Cell::new(0) };
}

/// True if this bug is injected into the current thread.
#[cfg(any(test, feature = "simulation"))]
pub fn is(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

/// True if this bug is injected into the current thread.
#[cfg(not(any(test, feature = "simulation")))]
#[inline]
pub const fn is(_: Bug) -> bool {
    false
}

/// True if the current thread has an injected bug.
#[cfg(any(test, feature = "simulation"))]
pub fn is_any() -> bool {
    INJECTED.get().is_some()
}

/// Returns the time that the state machine uses to apply a log entry with this timestamp.
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn stamp(stamp: Timestamp) -> Timestamp {
    if !is(Bug::LocalClock) {
        return stamp;
    }
    thread_local! {
        static BEGINNING: tokio::time::Instant = tokio::time::Instant::now();
    }
    stamp.saturating_add(BEGINNING.with(tokio::time::Instant::elapsed))
}

/// Returns the time that the state machine uses to apply a log entry with this timestamp.
#[cfg(not(any(test, feature = "simulation")))]
pub(crate) const fn stamp(stamp: Timestamp) -> Timestamp {
    stamp
}

/// Records the last key version assigned before a batch of log entries is applied, for
/// [`Bug::ChunkDependentDelete`].
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn begin_chunk(last_version: impl FnOnce() -> u64) {
    BEFORE_CHUNK.set(last_version());
}

/// Records the last key version assigned before a batch of log entries is applied, for
/// [`Bug::ChunkDependentDelete`].
#[cfg(not(any(test, feature = "simulation")))]
pub(crate) fn begin_chunk(_: impl FnOnce() -> u64) {}

/// True if the injected [`Bug::ChunkDependentDelete`] makes a range delete omit the row with this
/// version from its byte count.
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn is_uncounted(version: u64) -> bool {
    is(Bug::ChunkDependentDelete) && version > BEFORE_CHUNK.get()
}

/// True if the injected [`Bug::ChunkDependentDelete`] makes a range delete omit the row with this
/// version from its byte count.
#[cfg(not(any(test, feature = "simulation")))]
pub(crate) const fn is_uncounted(_: u64) -> bool {
    false
}

/// Runs `work` with an injected bug.
#[cfg(any(test, feature = "simulation"))]
pub fn with<T>(bug: Bug, work: impl FnOnce() -> T) -> T {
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
