//! Verifies each chunk with a quorum digest read, so that a corrupt replica cannot pass its rows on to
//! all replicas of the targets.
//!
//! The copier hashes the very bytes that it copies. The source's other voters, the **witnesses**, hash
//! the same keys. Unlike in a consistency check, the replicas do not read at one log index: a witness
//! reads at the copier's index or later. Three kinds of rows may therefore differ between healthy
//! replicas, and the comparison ignores them:
//!
//! * Rows that were written since the copier read them. The copier first applies the log up to the
//!   witness's index, so it has tracked these keys, and copies and verifies them again.
//! * Rows that have expired on the witness's clock. Their copies expire before the targets open.
//! * Rows of a history policy that was removed since. The targets delete them with the policy.
//!
//! # Invariant
//!
//! A copier neither sends a chunk nor takes changed keys until that chunk is verified. The last copy of
//! every row, and the absence of all other rows, is therefore confirmed by a majority before the switch.

pub(super) mod messages;
#[cfg(test)]
mod tests;
pub(in crate::node) mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kvstore_core::cluster::{CheckOutcome, NodeName};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::time::Timestamp;
use prost::Message as _;
use tokio::time::{Instant, sleep};

use self::messages::{CompareRequest, CompareResponse, RPC, RowDigest, Selection};
use super::rpc::SILENCE_TIMEOUTS;
use crate::node::{Node, ShardRoute};
use crate::raft::replica::Replica;
use crate::raft::state::changes::{TrackingGuard, written_index};
use crate::raft::types::ReplicaId;
use crate::state_machine::copied_history::is_dropped;
use crate::state_machine::key_history::rows::HistoryRowKey;

/// How long a copier retries a witness, in election timeouts. Giving up ends the attempt.
const RETRY_TIMEOUTS: u32 = 2 * SILENCE_TIMEOUTS;

/// Which rows a copier has read for one chunk, and their digests.
#[derive(Default)]
pub(super) struct ReadSet {
    selection: Selection,
    rows: BTreeMap<Bytes, RowDigest>,
}

impl ReadSet {
    pub(super) fn select_range(&mut self, start: &[u8], end: Option<&[u8]>) {
        self.selection.start = Bytes::copy_from_slice(start);
        self.selection.end = end.map(Bytes::copy_from_slice);
    }

    /// Selects `key`, which must be greater than the keys that are already selected.
    pub(super) fn select_key(&mut self, key: Bytes) {
        let selection = &mut self.selection;
        assert!(selection.keys.last() < Some(&key), "keys are selected in ascending order");

        if selection.keys.is_empty() {
            selection.start = key.clone();
        }
        selection.end = Some([&key[..], &[0]].concat().into());
        selection.keys.push(key);
    }

    /// True if nothing was read, not even the absence of a row.
    pub(super) fn is_empty(&self) -> bool {
        self.selection == Selection::default() && self.rows.is_empty()
    }

    pub(super) const fn selected_keys(&self) -> usize {
        self.selection.keys.len()
    }

    pub(super) fn add_row(&mut self, key: Bytes, value: &[u8], expires_at: Option<Timestamp>) {
        let digest = RowDigest::new(&key, value, expires_at);
        self.rows.insert(key, digest);
    }

    fn rows_from(&self, start: &Bytes) -> impl Iterator<Item = (&Bytes, &RowDigest)> + use<'_> {
        self.rows.range(start.clone()..)
    }

    /// Returns the key hashes of the unexpired rows that differ in the `page` that begins at `start`.
    fn differences(&self, start: &Bytes, page: &CompareResponse) -> BTreeSet<u64> {
        if page.is_equal {
            return BTreeSet::new();
        }

        let is_in_page = |key: &Bytes| page.next.as_ref().is_none_or(|next| key < next);
        let own = self.rows_from(start).take_while(|(key, _)| is_in_page(key));
        let own: BTreeSet<_> = own.map(|(_, row)| row).collect();
        let witnessed: BTreeSet<_> = page.rows.iter().collect();

        own.symmetric_difference(&witnessed)
            .filter(|row| row.expires_ms.is_none_or(|at| at > page.clock_ms))
            .map(|row| row.key_hash)
            .collect()
    }
}

/// Compares one chunk with the witnesses.
pub(super) struct Verifier<'a> {
    pub(super) node: &'a Node,
    /// The source's number, as clients see it.
    pub(super) position: u32,
    pub(super) replica: &'a Replica,
    pub(super) changes: &'a TrackingGuard,
    pub(super) reads: &'a ReadSet,
}

impl Verifier<'_> {
    /// Returns as soon as a majority of the voters, including the copier's replica, has the rows.
    ///
    /// # Errors
    ///
    /// CORRUPTION if there is no such majority and a witness has other rows, which is recorded as a
    /// mismatch. NO_QUORUM if too few witnesses respond.
    pub(super) async fn confirm(&self) -> Result<()> {
        let voters = self.replica.voters();
        let quorum = voters.len() / 2 + 1;
        let index = written_index(&*self.replica.state().engine())?;
        let shard = self.position;

        let mut confirmations = 0_usize;
        let mut responses = FuturesUnordered::new();
        for id in voters {
            if id == self.replica.id() {
                confirmations += 1;
            } else if let Some(peer) = self.replica.node_of(id) {
                responses.push(async move { (self.agrees(&peer, id, index).await, peer) });
            }
        }

        let mut dissenters = Vec::new();
        let mut failures = Vec::new();
        while confirmations.max(dissenters.len()) < quorum
            && let Some((response, peer)) = responses.next().await
        {
            match response {
                Ok(true) => confirmations += 1,
                Ok(false) => dissenters.push(peer.0),
                Err(why) => failures.push(format!("{peer}: {why}")),
            }
        }

        if confirmations >= quorum {
            for peer in dissenters {
                tracing::warn!(shard, %peer, "a replica differs from the majority, and is not copied");
            }
            return Ok(());
        }

        // A replica that has installed a snapshot cannot explain the differences.
        self.changes.bytes()?;
        if dissenters.is_empty() {
            let message = format!(
                "{confirmations} replicas of shard {shard} confirmed the copied rows, but {quorum} are needed ({}); start the nodes that are down",
                failures.join("; ")
            );
            return Err(Error::new(Reason::NoQuorum, message));
        }

        let message = format!(
            "this replica of shard {shard} has other rows than {}; the copy is discarded, and restarts once a consistency check finds that the replicas agree",
            dissenters.join(" and ")
        );
        tracing::error!("{message}");
        self.record_mismatch(index, dissenters.len() >= quorum).await;
        Err(Error::new(Reason::Corruption, message))
    }

    /// True if the witness has the same rows. An error describes its last failure.
    async fn agrees(&self, peer: &NodeName, id: ReplicaId, index: u64) -> Result<bool, String> {
        let settings = &self.node.settings;
        let deadline = Instant::now() + settings.election_timeout * RETRY_TIMEOUTS;
        let mut request = CompareRequest {
            group: self.replica.group().0,
            replica: id,
            index,
            selection: self.reads.selection.clone(),
            sum: 0,
        };

        // A degraded node gets the work only if the other witnesses do not suffice.
        if self.node.meta().route().avoids(peer) {
            sleep(settings.heartbeat_interval).await;
        }

        let mut failure = "the rows grow faster than they are compared".to_owned();
        while Instant::now() < deadline {
            let rows = self.reads.rows_from(&request.selection.start);
            request.sum = RowDigest::sum(rows.map(|(_, row)| row));

            match self.fetch_page(peer, &request).await {
                Ok(page) if !self.matches(&request.selection, &page) => return Ok(false),
                Ok(CompareResponse { next: Some(next), .. }) => request.selection.start = next,
                Ok(_) => return Ok(true),
                Err(why) => {
                    failure = why;
                    sleep(settings.heartbeat_interval).await;
                }
            }
        }
        Err(failure)
    }

    /// Returns the witness's response, once the copier's replica has applied as much as the witness.
    async fn fetch_page(
        &self,
        peer: &NodeName,
        request: &CompareRequest,
    ) -> Result<CompareResponse, String> {
        let bytes = request.encoded_len() + self.reads.rows.len() * RowDigest::ENCODED_BYTES_MAX;
        let limit = self.node.settings.patience() + ShardRoute::transfer_time(bytes);

        let page = RPC.call(self.node, peer, request, limit).await?;
        if let Some(error) = page.error {
            return Err(error);
        }

        wait_for_index(self.node, self.replica, page.index).await?;
        Ok(page)
    }

    fn matches(&self, selection: &Selection, page: &CompareResponse) -> bool {
        let mut differences = self.reads.differences(&selection.start, page);
        if !differences.is_empty() {
            let mut excuse = |key: &[u8]| _ = differences.remove(&RowDigest::hash_key(key));
            self.changes.visit(selection.range(), &mut excuse);

            let catalog = self.replica.state().key_history().unwrap_or_default();
            for key in self.reads.rows.keys() {
                if HistoryRowKey::decode(key).is_some_and(|row| is_dropped(row, &catalog)) {
                    excuse(key);
                }
            }
        }

        // The targets continue from the copier's last version, so a lower one would reuse versions.
        differences.is_empty() && self.replica.state().last_version().0 >= page.last_version
    }

    /// Raises the alarm, and makes the next attempt check and repair the source first.
    async fn record_mismatch(&self, index: u64, is_outvoted: bool) {
        let node = self.node;
        let diverged = is_outvoted.then(|| node.name().clone()).into_iter().collect();
        let outcome = CheckOutcome::Mismatch { index, diverged };
        let now_ms = node.settings.clock.now().as_millis();

        let recorded = node.meta().change(|state| {
            state.finish_check(self.replica.group().0, now_ms, &outcome);
            Ok(())
        });
        if let Err(error) = Box::pin(recorded).await {
            tracing::warn!(%error, "cannot record the mismatch; the next attempt will find it again");
        }
    }
}

/// Waits up to an election timeout for `replica` to apply the entry `index`.
pub(super) async fn wait_for_index(
    node: &Node,
    replica: &Replica,
    index: u64,
) -> Result<(), String> {
    let deadline = Instant::now() + node.settings.election_timeout;
    loop {
        let applied = replica.state().applied();
        if applied.is_some_and(|applied| applied.index >= index) {
            return Ok(());
        }

        let left = deadline.saturating_duration_since(Instant::now());
        if left == Duration::ZERO {
            return Err(format!("node {} has not applied log index {index}", node.name()));
        }
        replica.applied_beyond(applied, left).await;
    }
}
