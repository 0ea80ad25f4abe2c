//! Derives the rows of a change, for the state machine and for restores of unfinished transactions.

use kvstore_core::cluster::HistoryPolicy;
use kvstore_core::command::{Attribution, PrepareNumber, TtlSeconds, TxnId};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, LeaseId, ShardId, Value, Version};
use kvstore_storage::util::time::Timestamp;
use smallvec::SmallVec;

use super::rows::{Timeline, TimelineEntry, Touch, VersionOperation, VersionRow};
use super::timeline::DROPPED_MAX;
use crate::state_machine::locks::{self, PreparedTxn, Verdict, Write};

/// A change that is about to enter the history of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVersion {
    pub version: Version,
    pub operation: VersionOperation,
    /// `None` for a removal.
    pub value: Option<Value>,
    pub expires_at: Option<Timestamp>,
    pub lease: Option<LeaseId>,
    /// The shard's clock at the change.
    pub clock: Timestamp,
    pub attribution: Option<Attribution>,
    /// The history time, which replaces that of the attribution.
    pub time: Option<Timestamp>,
}

/// What a write intent adds to the history of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntentChange {
    Version(NewVersion),
    Touch(Touch),
}

/// Returns the TTL of a value that expires at `expires_at`, at the shard time `clock`, rounded up.
pub(super) fn ttl_at(expires_at: Option<Timestamp>, clock: Timestamp) -> Option<TtlSeconds> {
    let seconds = expires_at?.saturating_since(clock).as_millis().div_ceil(1_000).max(1);
    TtlSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX))
}

impl IntentChange {
    /// Returns the change that a write intent of `txn` makes at the transaction's `time`. A touch is
    /// recorded only with a history time.
    pub(in crate::state_machine) fn of(
        write: &Write,
        txn: &PreparedTxn,
        time: Option<Timestamp>,
    ) -> Option<Self> {
        let &Write { version, operation, expires_at, lease, ref value, .. } = write;
        if version.0 <= txn.vote {
            let ttl = ttl_at(expires_at, txn.since);
            return time.map(|time| Self::Touch(Touch { version, time, ttl }));
        }

        Some(Self::Version(NewVersion {
            version,
            operation,
            value: value.clone(),
            expires_at,
            lease,
            clock: txn.since,
            attribution: txn.attribution.clone(),
            time,
        }))
    }

    /// Returns the changes that a committed transaction will make when it finishes. The arguments
    /// are those of [`locks::ResolvedIntent::read`].
    ///
    /// # Errors
    ///
    /// CORRUPTION if the row is malformed.
    pub fn of_prepared_row(
        key: &[u8],
        row: &[u8],
        decide: impl Fn(ShardId, TxnId, PrepareNumber) -> Option<Verdict>,
    ) -> Result<Vec<(Key, Self)>> {
        if !key.starts_with(&locks::HELD) {
            return Ok(Vec::new());
        }

        let id = locks::id_of(key).ok_or_else(locks::malformed)?;
        let txn = PreparedTxn::decode(row).ok_or_else(locks::malformed)?;
        let Some(Verdict { succeeded, time }) = decide(txn.home, id, txn.vote) else {
            return Ok(Vec::new());
        };

        let writes = txn.writes[usize::from(!succeeded)].iter();
        Ok(writes.filter_map(|it| Some((it.key.clone(), Self::of(it, &txn, time)?))).collect())
    }
}

impl NewVersion {
    /// Returns a removal without an attribution.
    pub const fn removal(version: Version, operation: VersionOperation, clock: Timestamp) -> Self {
        Self {
            version,
            operation,
            value: None,
            expires_at: None,
            lease: None,
            clock,
            attribution: None,
            time: None,
        }
    }

    /// Appends the change to `timeline`. Returns its row, and the versions whose rows the caller
    /// must delete.
    pub fn append_to(
        self,
        timeline: &mut Timeline,
        policy: &HistoryPolicy,
    ) -> (VersionRow, SmallVec<Version, DROPPED_MAX>) {
        let Self { version, operation, value, expires_at, lease, clock, attribution, time } = self;
        let attribution = match (attribution, time) {
            (attribution, Some(time)) => Attribution::dated(attribution.as_ref(), time),
            (Some(attribution), None) => attribution,
            (None, None) => Attribution::dated(None, timeline.wall_time_at(clock)),
        };
        let ttl = ttl_at(expires_at, clock);

        let time = attribution.fields().time;
        let bytes = attribution.as_bytes().len() + value.as_ref().map_or(0, |it| it.bytes().len());
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let entry = TimelineEntry { version, time, clock, is_removal: value.is_none(), bytes };
        let dropped = timeline.append(entry, policy);
        (VersionRow { operation, attribution, ttl, lease, value }, dropped)
    }
}
