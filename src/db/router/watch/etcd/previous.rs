//! Loads the previous values that large changes store separately, for watches with `prev_kv`.
//!
//! The stream's round pauses meanwhile, so that no progress response overtakes the events. The load
//! is a separate task, because a stalled stream must not hold a place in its client's memory queue.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use kvstore_core::command::etcd::{EtcdError, EtcdResponse, Record, Revision};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::Key;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::super::{MEMORY_WITHIN, READ_WITHIN};
use super::reads::{OldChanges, RETRY_PAUSE, is_transient};
use super::{EventBatch, NotifiedWatches, WatchId, WatchSet, WatchSetUpdate};
use crate::budget::Charge;
use crate::router::typed_read::Read;
use crate::router::{EtcdFailure, Freshness, Router};
use crate::test_mode::is_unit_test;

/// A running load for the watch `id`.
pub(super) struct PreviousLoad {
    pub(super) id: WatchId,
    task: AbortOnDropHandle<Result<(WatchSetUpdate, Option<Charge>)>>,
}

/// The result of one read.
enum ValuePage {
    Records(Vec<Record>),
    TrimmedBefore(Revision),
    /// No replica can serve the read at the moment.
    Unavailable,
}

impl WatchSet {
    /// Returns the next update of the current round, with previous values if its watch needs them.
    pub(super) fn poll_round(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<WatchSetUpdate>>> {
        if self.load.is_none() {
            match self.continue_round().map(|update| self.cancel_if_oversized(update)) {
                Some(WatchSetUpdate::Events { id, revision, events })
                    if self.watches[&id].options.has_previous && events.detached_bytes() > 0 =>
                {
                    self.start_load(id, revision, events);
                }
                update => return Poll::Ready(Ok(update)),
            }
        }

        self.notified.stream.register(context.waker());
        let load = self.load.as_mut().expect("a load is running");
        let result = ready!(load.task.poll_unpin(context));
        self.end_load();

        let stopping = |_| Err(Error::new(Reason::NotServing, "the node is stopping"));
        let (update, charge) = result.unwrap_or_else(stopping)?;
        if let WatchSetUpdate::Compacted { id, .. } = update {
            self.remove(id);
        }
        self.loaded_charge = charge;
        Poll::Ready(Ok(Some(update)))
    }

    /// Cancels a watch whose events do not fit into this node's memory, as if they were compacted.
    /// The client then lists its keys again, whereas after an error it would retry the same revision.
    fn cancel_if_oversized(&mut self, update: WatchSetUpdate) -> WatchSetUpdate {
        let WatchSetUpdate::Events { id, ref events, .. } = update else { return update };
        let bytes = events.response_bytes(self.watches[&id].options.has_previous);
        let bytes_max = self.router.watches().hub.response_bytes_max.load(Ordering::Relaxed);
        if bytes <= bytes_max {
            return update;
        }

        let (revision, _) = events.iter().next_back().expect("a batch has events");
        tracing::warn!(
            "cancelled an etcd watch as compacted, because its events up to revision {revision} need {bytes} bytes of memory and the limit is {bytes_max}; delete fewer keys per request, or give this node more memory (kvstore.memory)"
        );
        self.remove(id);
        WatchSetUpdate::Compacted { id, oldest: revision + 1 }
    }

    /// Drops the load, and charges the round for its chunk again.
    pub(super) fn end_load(&mut self) {
        self.load = None;
        if let Some(round) = &mut self.round {
            round.charge =
                self.router.account.as_ref().map(|it| it.force(round.chunk.size_bytes()));
        }
    }

    fn start_load(&mut self, id: WatchId, revision: Revision, mut events: EventBatch) {
        // Streams that held memory while waiting for more could deadlock.
        if let Some(round) = &mut self.round {
            round.charge = None;
        }

        let router = self.router.clone();
        let notified = Arc::clone(&self.notified);
        let task = tokio::spawn(async move {
            let bytes = events.chunk_bytes() + events.detached_bytes();
            let mut charge = None;
            if let Some(account) = &router.account {
                // A reservation is capped, but a revision cannot be divided.
                let reserved = account.reserve(bytes, Instant::now() + MEMORY_WITHIN).await?;
                charge.insert(reserved).set(bytes);
            }

            Ok(match load(&router.charging(None), &mut events, &notified).await? {
                Some(oldest) => (WatchSetUpdate::Compacted { id, oldest }, None),
                None => (WatchSetUpdate::Events { id, revision, events }, charge),
            })
        });
        self.load = Some(PreviousLoad { id, task: AbortOnDropHandle::new(task) });
    }
}

/// Adds the detached values to `batch`. If they were trimmed, returns the oldest revision at which a
/// watch can start.
async fn load(
    router: &Router,
    batch: &mut EventBatch,
    notified: &NotifiedWatches,
) -> Result<Option<Revision>> {
    let keys_max = if is_unit_test() { 2 } else { 1_024 };
    let mut events = Vec::new();
    let mut missing = Vec::new();
    for (position, (revision, event)) in batch.iter().enumerate() {
        events.push(event.clone());
        if event.detached_bytes > Some(0) {
            missing.push((revision, position));
        }
    }

    let mut rest = &missing[..];
    while let Some(&(revision, _)) = rest.first() {
        let count = rest.partition_point(|(it, _)| *it == revision).min(keys_max);
        let keys = rest[..count].iter().map(|(_, at)| events[*at].key.clone()).collect();

        let records = match read_page(router, revision, keys).await {
            Ok(ValuePage::Records(records)) if (1..=count).contains(&records.len()) => records,
            Ok(ValuePage::Records(_)) => return Err(mismatch(revision)),
            Ok(ValuePage::TrimmedBefore(oldest)) => return Ok(Some(oldest)),
            Err(error) if !is_transient(&error) => return Err(error),
            Ok(ValuePage::Unavailable) | Err(_) => {
                // A stream that requires a leader must notice the loss of the quorum.
                notified.stream.wake();
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };

        for record in records {
            let event = &mut events[rest[0].1];
            let is_same = |it: &Record| it.key == record.key && it.meta == record.meta;
            if !event.previous.as_ref().is_some_and(is_same) {
                return Err(mismatch(revision));
            }

            event.previous = Some(record);
            event.detached_bytes = None;
            rest = &rest[1..];
        }
    }

    batch.loaded = events;
    Ok(None)
}

async fn read_page(router: &Router, revision: Revision, keys: Vec<Key>) -> Result<ValuePage> {
    let read = Read::detached_values(revision, keys);
    let outcome =
        router.etcd().read_outcome(&read, Freshness::Stale, Instant::now() + READ_WITHIN).await;

    match outcome.and_then(|outcome| Ok(outcome.result?)) {
        Ok(EtcdResponse::Page { result, .. }) => Ok(ValuePage::Records(result.records)),
        Ok(_) => Err(mismatch(revision)),
        Err(EtcdFailure::Rejected(EtcdError::Compacted)) => {
            Ok(match Box::pin(router.etcd().trimmed_before(revision)).await? {
                OldChanges::TrimmedBefore(oldest) => ValuePage::TrimmedBefore(oldest),
                OldChanges::Found(_) | OldChanges::Unavailable => ValuePage::Unavailable,
            })
        }
        // The replica is behind the one that the feed reads.
        Err(EtcdFailure::Rejected(_)) => Ok(ValuePage::Unavailable),
        Err(EtcdFailure::Store(error)) => Err(error),
    }
}

fn mismatch(revision: Revision) -> Error {
    let message = format!("the previous values of revision {revision} do not match its events");
    Error::new(Reason::Internal, message)
}
