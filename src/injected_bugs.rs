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
    /// A replica sleeps on although no pulse names it.
    DeepSleep,
}

#[cfg(test)]
thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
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
