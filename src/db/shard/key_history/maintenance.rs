//! The steps of a history backfill and of a sweep. The leader examines a bounded number of rows, and
//! proposes the keys that need a change. Every replica then decides from each key's current state,
//! so an outdated or repeated step is harmless.

use std::sync::Arc;

use kvstore_core::cluster::{HistoryCatalog, HistoryPolicy};
use kvstore_core::command::{KeyHistoryCommand, Outcome};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, beyond_prefix};
use kvstore_storage::engine::{Direction, KeyRange, Reader, Step};
use kvstore_storage::util::time::Timestamp;

use crate::raft::Replica;
use crate::raft::blocking::offload;
use crate::shard::{ReadHandle, Shard, key_text};
use crate::state_machine::key_history::rows::{
    TIMELINE, Timeline, VERSION, malformed, read_timeline, row_prefix,
};
use crate::state_machine::record::{StoredDocument, document_key};
use crate::test_mode::is_unit_test;

/// The number of bytes after which a step stops reading.
const STEP_BYTES_MAX: usize = 1 << 20;

/// The number of dead rows that count as one row of a step.
const SKIPS_MAX: u64 = 64;

/// The purpose of a pass over the keys of a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PassKind {
    /// Scans the documents for values that the history lacks.
    Backfill,
    /// Scans the timelines for versions beyond the limits, and for unrecorded removals.
    Sweep,
}

/// The result of examining consecutive keys.
pub(crate) struct ExaminedKeys {
    kind: PassKind,
    /// The leader's wall time before the scan.
    time: Timestamp,
    /// The keys that need a change.
    keys: Vec<Key>,
    /// The key at which the next step starts, or `None` at the end of the pass.
    next: Option<Vec<u8>>,
    bytes: usize,
    /// True if a sweep has seen a version that will age out even without another write.
    pub(crate) has_aging_versions: bool,
}

/// A replica's catalog, and the estimated bytes of each policy in it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HistoryStatus {
    pub(crate) catalog: HistoryCatalog,
    pub(crate) sizes: Vec<u64>,
}

impl ReadHandle {
    /// Estimates the size of the replica's history. May read from the disk.
    pub(crate) fn history_status(&self) -> Result<HistoryStatus> {
        HistoryStatus::of(&self.0)
    }
}

impl HistoryStatus {
    /// As [`ReadHandle::history_status`].
    pub(crate) fn of(replica: &Replica) -> Result<Self> {
        let catalog = Arc::unwrap_or_clone(replica.state().key_history().unwrap_or_default());
        let engine = replica.state().engine();

        let size = |kind, id| -> Result<u64> {
            let start = row_prefix(kind, id);
            let end = beyond_prefix(&start);
            Ok(engine.approximate_size(KeyRange::new(&start, end.as_deref()))?.bytes)
        };
        let ids = catalog.policies.iter().map(|policy| policy.id);
        let sizes = ids.map(|id| Ok(size(TIMELINE, id)? + size(VERSION, id)?));
        Ok(Self { sizes: sizes.collect::<Result<_>>()?, catalog })
    }

    /// Returns the bytes of the policy `id`, or 0 if the replica lacks the policy.
    pub(crate) fn size(&self, id: u64) -> u64 {
        let mut sizes = self.catalog.policies.iter().zip(&self.sizes);
        sizes.find(|(policy, _)| policy.id == id).map_or(0, |(_, bytes)| *bytes)
    }
}

impl Shard {
    /// Returns the local replica if it leads the shard, and no resharding or restore has closed it.
    pub(crate) fn open_leader(&self) -> Option<Arc<Replica>> {
        let replica = self.route.local_replica()?;
        (replica.is_leader() && !replica.state().is_closed()).then_some(replica)
    }

    /// Examines the keys of `policy` from `start`. `time` is this node's wall time.
    ///
    /// # Errors
    ///
    /// NOT_SERVING unless this node leads the open shard, and has applied the policy. Read errors.
    pub(crate) async fn examine_history(
        &self,
        kind: PassKind,
        policy: &HistoryPolicy,
        start: Vec<u8>,
        time: Timestamp,
    ) -> Result<ExaminedKeys> {
        // A key that the scan misses is then written under the policy, which records it.
        let replica = self.open_leader().ok_or_else(interrupted)?;
        let catalog = replica.state().key_history().unwrap_or_default();
        let policy = catalog.get(policy.id).ok_or_else(interrupted)?.clone();
        let engine = replica.state().engine();
        let clock = replica.now();

        let empty = ExaminedKeys {
            kind,
            time,
            keys: Vec::new(),
            next: None,
            bytes: 0,
            has_aging_versions: false,
        };
        let examined = offload(move || empty.scan(&*engine, &policy, &start, clock)).await;

        self.open_leader().ok_or_else(interrupted)?;
        examined.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
    }

    /// Changes the keys that need it. Returns the key at which the next step starts, or `None` at
    /// the end of the pass.
    ///
    /// # Errors
    ///
    /// Write errors, after which the step can be repeated.
    pub(crate) async fn reconcile_history(
        &self,
        examined: &ExaminedKeys,
    ) -> Result<Option<Vec<u8>>> {
        if !examined.needs_change() {
            return Ok(examined.next.clone());
        }

        let command = KeyHistoryCommand::Reconcile {
            keys: examined.keys.clone(),
            time: examined.time,
            records_values: examined.kind == PassKind::Backfill,
        };
        let outcome = self.propose_command(command.into())?.await?;
        let Outcome::Reconciled { done: done @ 1.. } = outcome else { return Err(interrupted()) };

        let unfinished = examined.keys.get(done as usize);
        Ok(unfinished.map(|key| key.as_bytes().to_vec()).or_else(|| examined.next.clone()))
    }
}

impl ExaminedKeys {
    pub(crate) const fn needs_change(&self) -> bool {
        !self.keys.is_empty()
    }

    fn scan(
        mut self,
        engine: &dyn Reader,
        policy: &HistoryPolicy,
        start: &[u8],
        clock: Timestamp,
    ) -> Result<Self> {
        let table = match self.kind {
            PassKind::Backfill => document_key(&[]).to_vec(),
            PassKind::Sweep => row_prefix(TIMELINE, policy.id).to_vec(),
        };
        let prefix = policy.scope.literal_prefix().as_bytes();
        let start = [&table[..], start.max(prefix)].concat();
        let end = beyond_prefix(&[&table[..], prefix].concat());
        let mut rows = engine.scan(KeyRange::new(&start, end.as_deref()), Direction::Forward)?;

        // In tests, even a small pass takes many steps.
        let rows_max = if is_unit_test() { 3 } else { 1_000 };
        for count in 1..=rows_max {
            let key = match rows.step(SKIPS_MAX)? {
                Step::End => break,
                Step::Paused(row_key) => &row_key[table.len()..],
                Step::Entry(row) => {
                    let key = &row.key[table.len()..];
                    let is_due = match self.kind {
                        PassKind::Backfill => is_unrecorded(engine, policy, key, row.value)?,
                        PassKind::Sweep => {
                            self.needs_sweep(engine, policy, key, row.value, clock)?
                        }
                    };
                    if is_due {
                        self.keys.push(key_text(key).ok_or_else(malformed)?);
                    }
                    self.bytes += key.len() + row.value.len();
                    key
                }
            };

            if count == rows_max || self.bytes >= STEP_BYTES_MAX {
                self.next = Some([key, &[0]].concat());
                break;
            }
        }
        Ok(self)
    }

    fn needs_sweep(
        &mut self,
        engine: &dyn Reader,
        policy: &HistoryPolicy,
        key: &[u8],
        row: &[u8],
        clock: Timestamp,
    ) -> Result<bool> {
        let timeline = Timeline::decode(row).ok_or_else(malformed)?;
        let is_live = timeline.live_version().is_some();
        self.has_aging_versions |= !is_live || timeline.entries.len() > 1;

        // A closed shard does not record the expiry of its keys.
        let mut lacks_removal = is_live;
        if is_live {
            engine.get_with(&document_key(key), &mut |document| {
                lacks_removal = false;
                self.bytes += document.value.len();
            })?;
        }
        Ok(lacks_removal || timeline.is_trim_due(policy, clock, self.time))
    }
}

/// True if the history of `key` lacks the document in `row`.
fn is_unrecorded(
    engine: &dyn Reader,
    policy: &HistoryPolicy,
    key: &[u8],
    row: &[u8],
) -> Result<bool> {
    if !policy.scope.contains(key) {
        return Ok(false);
    }

    let corrupt = || Error::new(Reason::Corruption, "a stored document is malformed");
    let document = StoredDocument::decode(row).ok_or_else(corrupt)?;
    Ok(read_timeline(engine, policy.id, key)?.live_version() != Some(document.version))
}

fn interrupted() -> Error {
    Error::new(Reason::NotServing, "the shard is closed or busy, or has another leader or catalog")
}
