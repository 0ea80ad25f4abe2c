//! The table of a shard's row kinds. A new kind needs an entry here, which decides whether a
//! resharding and a restore copy its rows, and how the estimate of their size counts them.
//!
//! Replica snapshots, node copies and the checkpoints of a backup contain rows of every kind.

use kvstore_storage::engine::RESERVED_PREFIX;

use super::record::DOCUMENT;

/// How the target of a resharding or a restore gets the rows of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transfer {
    /// It receives them; see `row_router.rs`.
    Copied,
    /// It derives them from the copied rows.
    Rebuilt,
    /// It has its own.
    Local,
}

/// The part of a shard's footprint to which the rows of a kind count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    Documents,
    KeyHistory,
    Indexes,
    Quotas,
    Lifetimes,
    Requests,
    ChangeLog,
    /// The rows are few or short-lived.
    Negligible,
}

/// The rows whose keys start with `prefix`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RowKind {
    pub(crate) prefix: &'static [u8],
    pub(crate) transfer: Transfer,
    pub(crate) cost: Cost,
}

macro_rules! reserved {
    ($tag:literal, $transfer:ident, $cost:ident) => {
        RowKind {
            prefix: &[RESERVED_PREFIX, $tag],
            transfer: Transfer::$transfer,
            cost: Cost::$cost,
        }
    };
}

/// All kinds, in key order.
pub(crate) const ROW_KINDS: &[RowKind] = &[
    reserved!(b'F', Local, Negligible),   // history policies
    reserved!(b'G', Copied, KeyHistory),  // timelines
    reserved!(b'H', Copied, KeyHistory),  // versions
    reserved!(b'I', Rebuilt, Negligible), // history clock
    reserved!(b'L', Copied, Lifetimes),   // leases
    reserved!(b'M', Rebuilt, Lifetimes),  // keys of leases
    reserved!(b'N', Rebuilt, Lifetimes),  // references to leases
    reserved!(b'O', Rebuilt, Lifetimes),  // lease timers
    reserved!(b'P', Rebuilt, Lifetimes),  // lease counts
    reserved!(b'Q', Local, Negligible),   // quotas
    reserved!(b'R', Local, Negligible),   // recount progress
    reserved!(b'S', Rebuilt, Quotas),     // ledger
    reserved!(b'T', Rebuilt, Quotas),     // tenant counters
    reserved!(b'U', Local, Quotas),       // tenant marks
    reserved!(b'a', Local, Negligible),   // applied log id
    reserved!(b'd', Local, Negligible),   // commit decisions
    reserved!(b'e', Rebuilt, Lifetimes),  // expiry index
    reserved!(b'h', Local, ChangeLog),    // change log
    reserved!(b'k', Local, Negligible),   // locks
    reserved!(b'l', Local, Negligible),   // prepared transactions
    reserved!(b'm', Local, Negligible),   // Raft membership
    reserved!(b'p', Rebuilt, Negligible), // revision index, only in etcd mode, which has one shard
    reserved!(b'q', Local, Negligible),   // detached values, likewise
    reserved!(b'r', Copied, Requests),    // request ids
    reserved!(b's', Local, Negligible),   // split state
    reserved!(b'v', Local, Negligible),   // last version
    reserved!(b'w', Local, Negligible),   // index catalog
    reserved!(b'x', Rebuilt, Indexes),    // index entries
    reserved!(b'y', Rebuilt, Indexes),    // reverse index rows
    RowKind { prefix: &[DOCUMENT], transfer: Transfer::Copied, cost: Cost::Documents },
];

/// Returns the kind of the row with this key.
pub(crate) fn kind_of(key: &[u8]) -> Option<&'static RowKind> {
    // Most rows are documents, which come last.
    ROW_KINDS.iter().rfind(|kind| key.starts_with(kind.prefix))
}

/// Returns the key prefixes of the rows that a resharding copies, in ascending order.
pub(crate) fn copied_prefixes() -> impl Iterator<Item = &'static [u8]> {
    ROW_KINDS.iter().filter(|kind| kind.transfer == Transfer::Copied).map(|kind| kind.prefix)
}

/// Returns true if a resharding copies the row with this key.
pub fn is_copied(key: &[u8]) -> bool {
    kind_of(key).is_some_and(|kind| kind.transfer == Transfer::Copied)
}
