//! Decides which targets of a resharding or a restore receive a row of a source, and in which form.
//!
//! | Row | Targets |
//! |---|---|
//! | document, and the history of a key | the owner of its key |
//! | lease, and the request id of its grant | the lease's home |
//! | request id of a single-key write | the owner of the key. With key groups, as in the next line, because the row does not identify the key's group |
//! | slot of sequenced request ids | each target that takes over keys of the source, because the row also rejects the slot's earlier writes |
//! | any other request id | each target that takes over keys of the source. These include a transaction's new primary shard, which owns its lowest key hash |
//! | locks, decisions, metadata and derived rows | none |
//!
//! The record of a batch put covers the source's slice. A target within that slice receives the record,
//! and any other target a [`Coverage`]. A record from before cluster version 8 may have the fingerprint
//! of only the source's sub-batch. The router drops that fingerprint if the new layout splits the sub-batch.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kvstore_core::cluster::{ShardLayout, slice_of};
use kvstore_core::command::{LeaseOutcome, Outcome, lease_hash};
use kvstore_core::error::{Error, Reason, Result};

use super::copied_history;
use super::coverage::{Coverage, HashRange, WrittenRange};
use super::fingerprint::{FINGERPRINT_BYTES, Fingerprint};
use super::key_history::rows::HistoryRowKey;
use super::leases::rows::{self as lease_rows, LeaseRow};
use super::record::{DOCUMENT, REQUEST, RecordedOutcome, StoredDocument};
use super::request_rows::RequestRecord;
use crate::injected_bugs::{self, Bug};

/// Routes the rows of one source.
#[derive(Debug, Clone, Copy)]
pub struct RowRouter {
    source: HashRange,
    target: ShardLayout,
}

/// The record of a request id for one target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedRequest {
    /// The position of the target.
    pub target: u32,
    pub value: Bytes,
    /// The bytes that the value counts towards a part of a restore. This is its size in release
    /// 0.4.0, so that the parts depend on neither the release nor the cluster version.
    pub weight: usize,
}

impl RowRouter {
    /// Creates the router of the shard at `position` in `source`.
    pub fn new(position: u32, source: ShardLayout, target: ShardLayout) -> Self {
        Self { source: HashRange::of_shard(position, source), target }
    }

    /// Calls `emit` with the position of each target that needs the row, and the value to store
    /// there. A `value` of `None` is a deletion.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the row is malformed.
    pub fn route(
        &self,
        key: &[u8],
        value: Option<&[u8]>,
        mut emit: impl FnMut(u32, Option<Bytes>),
    ) -> Result<()> {
        if let Some((&DOCUMENT, name)) = key.split_first() {
            if value.is_some_and(|value| StoredDocument::decode(value).is_none()) {
                return Err(malformed());
            }
            emit(self.target.slice_of(name), value.map(Bytes::copy_from_slice));
        } else if let Some(row) = HistoryRowKey::decode(key) {
            let value = value.map(Bytes::copy_from_slice);
            if value.as_ref().is_some_and(|value| !copied_history::is_valid(row, value)) {
                return Err(malformed());
            }
            emit(self.target.slice_of(row.key), value);
        } else if let Some(id) = lease_rows::id_of(key) {
            if value.is_some_and(|value| LeaseRow::decode(value).is_none()) {
                return Err(malformed());
            }
            emit(self.owner(lease_hash(id)), value.map(Bytes::copy_from_slice));
        } else if let Some(value) = value.filter(|_| key.starts_with(&REQUEST)) {
            // A missing request row has expired, and its copies expire too.
            for routed in self.route_request(value)? {
                emit(routed.target, Some(routed.value));
            }
        }
        Ok(())
    }

    /// Routes the value of a request row.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the value is malformed.
    pub fn route_request(&self, value: &[u8]) -> Result<Vec<RoutedRequest>> {
        Ok(match RequestRecord::decode(value).ok_or_else(malformed)? {
            RequestRecord::Outcome(recorded) => {
                let original = Bytes::copy_from_slice(value);
                let targets = self.targets_of(&recorded);
                targets.map(|target| self.outcome_for(target, &recorded, &original)).collect()
            }
            RequestRecord::Slot { .. } => {
                let value = Bytes::copy_from_slice(value);
                let weight = value.len();
                let copy = |target| RoutedRequest { target, value: value.clone(), weight };
                self.overlapping().map(copy).collect()
            }
            RequestRecord::Merged(coverage) => {
                let targets = self.overlapping();
                targets.filter_map(|target| self.coverage_for(target, &coverage)).collect()
            }
        })
    }

    fn owner(&self, hash: u64) -> u32 {
        slice_of(hash, self.target.shards)
    }

    /// Returns the targets that take over keys of the source.
    fn overlapping(&self) -> RangeInclusive<u32> {
        if self.source.key_groups == self.target.key_groups {
            self.owner(self.source.first)..=self.owner(self.source.last)
        } else {
            0..=self.owner(u64::MAX)
        }
    }

    fn targets_of(&self, recorded: &RecordedOutcome) -> RangeInclusive<u32> {
        let hash = if let Outcome::Lease(outcome) = &recorded.outcome
            && let LeaseOutcome::Granted(id) = **outcome
        {
            Some(lease_hash(id))
        } else {
            recorded.key_hash.filter(|_| self.target.key_groups.is_none())
        };
        hash.map_or_else(|| self.overlapping(), |hash| self.owner(hash)..=self.owner(hash))
    }

    fn outcome_for(
        &self,
        target: u32,
        recorded: &RecordedOutcome,
        original: &Bytes,
    ) -> RoutedRequest {
        let slice = HashRange::of_shard(target, self.target);
        let is_merged = !self.source.includes(slice);
        let is_divided = !is_merged && !slice.includes(self.source);

        let is_of_batch = recorded.key_hash.is_none()
            && !matches!(recorded.outcome, Outcome::Txn(_) | Outcome::Lease(_));
        let is_unverifiable = is_divided && !recorded.is_complete;
        let omits_fingerprint = is_unverifiable && is_of_batch && recorded.fingerprint.is_some();
        let weight = original.len() - if omits_fingerprint { FINGERPRINT_BYTES } else { 0 };

        let Outcome::PutMany { count } = recorded.outcome else {
            return RoutedRequest { target, value: original.clone(), weight };
        };
        let value = if is_unverifiable || injected_bugs::is(Bug::MergedBatchWithoutFingerprint) {
            encode(Outcome::PutMany { count }, None)
        } else if is_merged {
            let &RecordedOutcome { fingerprint, is_complete, .. } = recorded;
            let written = WrittenRange { hashes: self.source, fingerprint, is_complete };
            let ranges = written.within(slice).into_iter().collect();
            Coverage { ranges, largest_part: count, is_incomplete: false }.encode().into()
        } else {
            original.clone()
        };
        RoutedRequest { target, value, weight }
    }

    fn coverage_for(&self, target: u32, coverage: &Coverage) -> Option<RoutedRequest> {
        let row = coverage.within(HashRange::of_shard(target, self.target))?.encode();
        let weight = row.len();
        Some(RoutedRequest { target, value: row.into(), weight })
    }
}

fn encode(outcome: Outcome, fingerprint: Option<Fingerprint>) -> Bytes {
    let row = RecordedOutcome { outcome, fingerprint, key_hash: None, is_complete: false }.encode();
    Bytes::copy_from_slice(&row.expect("batches and transactions are recorded"))
}

fn malformed() -> Error {
    Error::new(Reason::Corruption, "a record to be copied to another shard is malformed")
}
