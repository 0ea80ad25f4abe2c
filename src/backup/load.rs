//! The node side of a restore: loads the rows of a backup into an empty cluster.
//!
//! A shard that is being loaded rejects client reads and writes, so clients never see a partial
//! database and no concurrent write is lost. The restore reuses the Raft commands with which a
//! split copies rows ([`Split`]), so it is as durable as any write.
//!
//! 1. Every shard closes to clients. If any shard has a document or a lease by then, the shards
//!    reopen and the restore is rejected.
//! 2. Every shard receives rows: key history, documents, leases and request ids. Rows arrive in
//!    numbered parts, and resending a part is idempotent.
//! 3. Every shard opens to clients. New key versions start above a raised lower bound, the version
//!    floor (`raft/state/version_floor`), so that a conditional write with a version from before
//!    the restore cannot match a different value.
//!
//! The client may stop at any point. The attempt number includes the backup's fingerprint, so
//! restoring the same backup resumes after the parts already loaded, and restoring another backup
//! starts over.
//!
//! A restore and a resharding exclude each other. A resharding that begins once all shards are
//! receiving waits for the restore. If it begins earlier, the restore fails before it loads a row.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use kvstore_core::cluster::{Capability, ClusterState, KeyGroups, VersionGate as _, slice_of};
use kvstore_core::command::{CopiedRow, Split, TtlSeconds, lease_hash};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::{Key, LeaseId, Value, Version};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::state::{revision_floor, version_floor};
use kvstore_db::state_machine::record::{document_key, document_row};
use kvstore_db::state_machine::{copied_leases, request_rows};
use kvstore_net::proto::admin::{LoadedLease, LoadedRequestId};
use tokio::time::{Instant, sleep, timeout};

use super::agent::{Agent, RestoreState};
use super::load_etcd::check_etcd_document;
use super::rpc::BackupRequest;

/// Timeout of one step, which may include a leader election. The route adds time for its size.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a restore waits for a split that is due to begin. The split does not begin while a
/// node is down.
const SPLIT_START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a restore waits for a split to complete.
const SPLIT_TIMEOUT: Duration = Duration::from_mins(2);

/// How long a backup waits to learn whether the cluster has leases, or is being restored.
const STATE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Poll interval while waiting for a split.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The progress of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreProgress {
    /// The id of the restore.
    pub run: u64,
    /// For each hash slice (the range of key hashes that one shard owns), in order: the number of
    /// parts loaded, or `None` if the slice is complete.
    pub parts: Vec<Option<u64>>,
}

/// A document from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadRow {
    /// The document's key.
    pub key: Key,
    /// The document's value.
    pub value: Value,
    /// The document's version.
    pub version: Version,
    /// The remaining TTL in milliseconds, or `None` if the document does not expire.
    pub lives_ms: Option<u64>,
}

impl From<LoadRow> for CopiedRow {
    fn from(row: LoadRow) -> Self {
        copied_document(row, None)
    }
}

fn copied_document(row: LoadRow, lease: Option<LeaseId>) -> CopiedRow {
    let LoadRow { key, value, version, lives_ms } = row;
    CopiedRow {
        key: Bytes::copy_from_slice(&document_key(key.as_bytes())),
        value: Some(document_row(&value, version, lease).into()),
        lives_ms,
    }
}

impl Agent {
    /// True if a shard is known to be waiting for the rows of a restore.
    pub(super) async fn is_restoring(&self) -> bool {
        let Ok(shards) = self.serving() else { return false };
        let states = timeout(STATE_CHECK_TIMEOUT, self.restore_states(&shards)).await;
        matches!(states, Ok(Ok(states)) if states.iter().any(|state| state.parts.is_some()))
    }

    /// True if a restore or a migration into the current shards has ever begun.
    pub async fn has_begun_restore(&self) -> Result<bool> {
        let states = self.restore_states(&self.serving()?).await?;
        Ok(states.iter().any(|state| state.attempt > 0))
    }

    /// Puts every shard into loading mode, or resumes an interrupted restore of the same backup.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if the cluster has a document or a lease, or a split does not complete
    /// in time.
    pub async fn begin_load(&self, fingerprint: u32) -> Result<RestoreProgress> {
        // A call continues after its client has gone. Run the calls in order of arrival, so that an
        // abandoned call cannot supersede its own retry.
        let _turn = timeout(SPLIT_TIMEOUT, self.restore_start().lock()).await.map_err(|_| {
            let message =
                "another restore is still starting; check that all nodes are up, and retry";
            Error::new(Reason::FailedPrecondition, message)
        })?;

        self.wait_for_split().await?;
        let shards = self.serving()?;
        // A restore is identified by an attempt number, which is a base number plus the backup's
        // fingerprint. Keep the fingerprint away from 0, 1 and `u32::MAX`, because those offsets
        // are reserved for closing the shards, reopening them and aborting the restore.
        let fingerprint = u64::from(fingerprint.clamp(2, u32::MAX - 1));

        let looked = self.restore_states(&shards).await?;
        let newest = looked.iter().map(|looked| looked.attempt).max().unwrap_or(0);
        let waits = looked.iter().any(|looked| looked.parts.is_some());
        let same = newest & u64::from(u32::MAX) == fingerprint
            && looked.iter().all(|looked| looked.attempt == newest);
        if waits && same {
            return Ok(RestoreProgress {
                run: newest,
                parts: looked.iter().map(|it| it.parts).collect(),
            });
        }

        let claim = |state: &mut ClusterState| {
            let is_current = state.serving().map(|(id, _)| id.0).eq(shards.iter().copied());
            let first = (is_current && !state.is_splitting()).then(|| state.claim_copy(newest));
            Ok((first.transpose()?, !state.key_history().policies.is_empty()))
        };
        let (first, has_policies) = self.node()?.meta().change(claim).await?;
        let first = first.ok_or_else(|| if waits { split_waits() } else { being_split() })?;
        let run = first + fingerprint;

        // Check for existing keys only in shards that still serve clients, because a shard that is
        // already being restored contains no client writes.
        let open = shards.iter().zip(&looked).filter(|(_, looked)| looked.parts.is_none());
        let open: Vec<_> = open.map(|(shard, _)| *shard).collect();
        self.step_all(&open, &Split::Begin { attempt: first }).await?;
        // Check for keys before closing the shards to clients. Otherwise a cluster that is in use
        // would stay closed if the restore client died between closing and reopening the shards.
        if looked.iter().any(|looked| looked.parts.is_none() && !looked.is_empty) {
            return Err(holds_keys());
        }

        self.step_all(&open, &Split::Close { attempt: first }).await?;
        if self.restore_states(&open).await?.iter().any(|looked| !looked.is_empty) {
            self.step_all(&open, &Split::Begin { attempt: first + 1 }).await?;
            return Err(holds_keys());
        }

        if has_policies {
            Box::pin(self.restart_history_policies()).await?;
        }
        self.begin_receiving(&shards, run).await?;
        Ok(RestoreProgress { run, parts: vec![Some(0); shards.len()] })
    }

    /// Clears the shards and makes them wait for the rows of `run`, unless a resharding has begun.
    async fn begin_receiving(&self, shards: &[u32], run: u64) -> Result<()> {
        let receive = Split::Receive { attempt: run };
        let received = join_all(shards.chunks(1).map(|one| self.step_all(one, &receive))).await;

        let meta = self.node()?.meta();
        if !meta.confirmed().await?.is_splitting() {
            return received.into_iter().collect();
        }

        // The resharding may already have checked for a restore, and would then reopen partly
        // loaded shards. Reopen them while they are empty. A shard that rejects this step has been
        // taken over by the resharding.
        let last_version = version_floor(Version::ABSENT, meta.route().wall_clock()?);
        let serve = Split::Serve { attempt: run, last_version };
        join_all(shards.chunks(1).map(|one| self.step_all(one, &serve))).await;
        Err(being_split())
    }

    /// Loads one numbered batch of documents (part `number`) into the shard that owns a hash slice.
    /// Idempotent.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if another restore has begun, or there is no such slice.
    pub async fn load(&self, run: u64, slice: u32, number: u64, rows: Vec<LoadRow>) -> Result<()> {
        let documents = rows.into_iter().map(|row| (row, None)).collect();
        self.load_with_leases(run, slice, number, documents, Vec::new()).await
    }

    pub(super) async fn load_part(
        &self,
        run: u64,
        slice: u32,
        number: u64,
        rows: Vec<CopiedRow>,
    ) -> Result<()> {
        let shards = self.serving()?;
        let shard = shards.get(slice as usize).ok_or_else(|| {
            let message = format!("the shard number in the restore request is out of range: this cluster has {} shards, numbered from 0", shards.len());
            Error::new(Reason::FailedPrecondition, message)
        })?;
        self.route(*shard)?
            .take_step(Split::Rows { attempt: run, number, rows }, STEP_TIMEOUT)
            .await
    }

    /// Ends the restore, so that the cluster serves the loaded rows to clients. `last_version` is
    /// the highest key version in the backup. If `give_up` is set, discards the loaded rows and
    /// leaves the cluster empty instead.
    ///
    /// # Errors
    ///
    /// FAILED_PRECONDITION if another restore has begun.
    pub async fn end_load(&self, run: u64, last_version: Version, give_up: bool) -> Result<()> {
        let shards = self.serving()?;
        let attempt = if give_up { self.discard_rows(&shards, run).await? } else { run };
        let now = self.node()?.meta().route().wall_clock()?;
        let floor = if self.node()?.is_etcd_mode() { revision_floor } else { version_floor };
        let last_version = floor(last_version, now);
        self.report_history_time(&shards).await?;
        self.step_all(&shards, &Split::Serve { attempt, last_version }).await?;
        if !give_up && self.request_ids_run().load(Ordering::Relaxed) != run {
            tracing::warn!(
                "the restore finished, but this node did not receive the backup's request ids, which it needs to detect retried writes; if the restore was run with an older kvstore CLI, a retried write from before the backup may be applied twice"
            );
        }
        Ok(())
    }

    /// Replaces the restore `run` by an attempt without rows, and returns that attempt's number,
    /// which is the highest one reserved for the restore.
    pub(super) async fn discard_rows(&self, shards: &[u32], run: u64) -> Result<u64> {
        if self.restore_states(shards).await?.iter().any(|looked| looked.parts.is_none()) {
            let message = "the restore cannot be aborted, because it has finished or is in its final step; run the restore again to complete it";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let attempt = run | u64::from(u32::MAX);
        self.step_all(shards, &Split::Receive { attempt }).await?;
        Ok(attempt)
    }

    /// Waits for a resharding, such as the one that a new cluster with more nodes than replicas runs
    /// just after it becomes ready.
    async fn wait_for_split(&self) -> Result<()> {
        let start = Instant::now();
        while let Some(state) = self.node()?.meta().state() {
            let policy = self.node()?.splits.split_policy();
            let is_due = state.has_outgrown_one_shard()
                && policy.delay(&state).is_zero()
                && !policy.preference.manual;
            let may_begin = is_due && start.elapsed() < SPLIT_START_TIMEOUT;
            if !may_begin && !state.is_splitting() {
                break;
            }
            // A split waits for an interrupted restore, so that restore must not wait in turn.
            let shards = self.restore_states(&self.serving()?).await.unwrap_or_default();
            if shards.iter().any(|shard| shard.parts.is_some()) {
                break;
            }
            if state.is_splitting() && shards.iter().any(|shard| !shard.is_empty) {
                return Err(holds_keys());
            }
            if start.elapsed() > SPLIT_TIMEOUT {
                let message =
                    "the cluster is still being split; check that all nodes are up, and retry";
                return Err(Error::new(Reason::FailedPrecondition, message));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) async fn restore_states(&self, shards: &[u32]) -> Result<Vec<RestoreState>> {
        let survey = self.survey().await?;
        let look =
            |shard: &u32| self.at_replica(&survey, *shard, BackupRequest::Look { shard: *shard });
        try_join_all(shards.iter().map(look)).await
    }

    pub(super) async fn step_all(&self, shards: &[u32], step: &Split) -> Result<()> {
        let take =
            async |shard: &u32| self.route(*shard)?.take_step(step.clone(), STEP_TIMEOUT).await;
        try_join_all(shards.iter().map(take)).await.map(drop)
    }

    /// Like [`Agent::load`], for documents that may be leased, and for leases.
    pub async fn load_with_leases(
        &self,
        run: u64,
        slice: u32,
        number: u64,
        documents: Vec<(LoadRow, Option<LeaseId>)>,
        leases: Vec<LoadedLease>,
    ) -> Result<()> {
        let slices = u32::try_from(self.serving()?.len()).expect("a cluster has few shards");

        let is_etcd = self.node()?.is_etcd_mode();
        if is_etcd {
            documents
                .iter()
                .try_for_each(|(row, _)| check_etcd_document(&row.key, row.lives_ms))?;
        }

        // etcd's lease ids may be negative, which sets the top bit.
        let is_home = |id: &LeaseId| {
            (is_etcd || id.leading_zeros() > 0) && slice_of(lease_hash(*id), slices) == slice
        };
        let mut rows: Vec<_> =
            documents.into_iter().map(|(row, lease)| copied_document(row, lease)).collect();
        for LoadedLease { id, granted_ttl, lives_ms, owner } in leases {
            let valid = LeaseId::new(id).filter(is_home).zip(TtlSeconds::new(granted_ttl));
            let (id, ttl) = valid.ok_or_else(|| {
                let message = format!(
                    "invalid lease {id} in the restore request: the id must be from 1 to 2^63 - 1 and belong to slice {slice}, and the TTL must be at least 1"
                );
                Error::new(Reason::InvalidRequest, message)
            })?;
            rows.push(copied_leases::restored(id, ttl, owner, lives_ms));
        }
        self.load_part(run, slice, number, rows).await
    }

    /// Like [`Agent::load`], but loads request ids instead of documents. If the list is empty, the
    /// next batch can use the same sequence number.
    pub async fn load_request_ids(
        &self,
        run: u64,
        slice: u32,
        number: u64,
        ids: Vec<LoadedRequestId>,
    ) -> Result<()> {
        self.request_ids_run().store(run, Ordering::Relaxed);
        if ids.is_empty() || injected_bugs::is(Bug::DroppedRequestIds) {
            return Ok(());
        }
        if !self.node()?.has_capability(Capability::CompleteRecords)
            && ids.iter().any(|id| request_rows::needs_version_8(&id.result))
        {
            let message = "the backup has request ids of cluster version 8; run `kvstore cluster upgrade --now`, and repeat the restore";
            return Err(Error::new(Reason::FailedPrecondition, message));
        }

        let row = |LoadedRequestId { id, result, lives_ms }| {
            request_rows::restored(&id, result, lives_ms).filter(|_| lives_ms > 0).ok_or_else(|| {
                let message = "invalid request id record in the restore request: the id must be 1 to 64 bytes long, the result must be in the backup's encoding, and the lifetime must be at least 1 ms";
                Error::new(Reason::InvalidRequest, message)
            })
        };
        let rows: Vec<_> = ids.into_iter().map(row).collect::<Result<_>>()?;

        self.load_part(run, slice, number, rows).await
    }

    /// The cluster's key group rule, once this node knows that the cluster is split.
    pub fn key_groups(&self) -> Option<KeyGroups> {
        self.node().ok()?.key_groups()
    }

    /// True unless the cluster is known to have neither leases nor leased keys.
    pub async fn may_have_leases(&self) -> bool {
        let Ok(shards) = self.serving() else { return true };
        let states = timeout(STATE_CHECK_TIMEOUT, self.restore_states(&shards)).await;
        !matches!(states, Ok(Ok(states)) if states.iter().all(|state| !state.has_leases))
    }
}

fn being_split() -> Error {
    Error::new(Reason::NotServing, "the cluster is being split; retry when the split is complete")
}

fn split_waits() -> Error {
    let message = "a split is waiting for an interrupted restore that this backup cannot resume; run `kvstore cluster split --cancel`, and retry";
    Error::new(Reason::FailedPrecondition, message)
}

fn holds_keys() -> Error {
    let message = "the cluster holds keys or leases; a full restore needs an empty cluster, so use --prefix to restore only some keys";
    Error::new(Reason::FailedPrecondition, message)
}
