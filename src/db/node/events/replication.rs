//! Writes a node's queued events to the meta group, and lists the events of all nodes.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::command::{Command, Outcome};
use kvstore_core::error::{Error, Reason, Result};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::pages::PageRing;
use super::{Event, EventKind, merge_copies, range_deletes};
use crate::node::Host;
use crate::raft::DiskPressure;
use crate::raft::blocking::offload;

/// The average interval between rounds under a flood. A round writes one page of each kind at most.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// The number of rounds that may run without a pause, so that a rare event is written immediately.
const BURST_ROUNDS: u32 = 16;

/// How long a listing waits for a quorum before it falls back to the local replica.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node that shuts down tries to write its remaining events.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The events that a node knows.
pub struct EventList {
    /// The events, newest first.
    pub events: Vec<Event>,
    /// The reasons why events may be missing.
    pub warnings: Vec<String>,
}

/// Writes this node's events to the meta group, and reads those of the cluster.
pub struct EventLog {
    host: Arc<Host>,
}

impl EventLog {
    pub(in crate::node) fn new(host: &Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host: Arc::clone(host) })
    }

    /// Writes queued events to the meta group, at a rate that a leaky bucket limits.
    pub(in crate::node) async fn replicate_events(self: Arc<Self>) {
        let mut empty_at = Instant::now();
        loop {
            self.host.events().wait().await;
            if !self.may_write_events() {
                sleep(self.host.settings.election_timeout).await;
                continue;
            }

            empty_at = empty_at.max(Instant::now()) + ROUND_INTERVAL;
            let allowed_at = empty_at.checked_sub(ROUND_INTERVAL * BURST_ROUNDS);
            if let Some(at) = allowed_at.filter(|at| *at > Instant::now()) {
                sleep_until(at).await;
            }

            for kind in EventKind::ALL {
                if let Err(error) = self.write_events(kind).await {
                    tracing::debug!(%error, "cannot replicate events; will retry");
                    sleep(self.host.settings.heartbeat_interval).await;
                    break;
                }
            }

            // The next round needs the current pages, and must not propose without a quorum.
            while !self.catch_up(self.host.settings.patience()).await {
                sleep(self.host.settings.heartbeat_interval).await;
            }
        }
    }

    /// False while the disk is full, because the meta group would write into the disk's reserve.
    fn may_write_events(&self) -> bool {
        self.host.meta.state().is_some()
            && self.host.settings.room.last_pressure() != DiskPressure::Full
    }

    /// Returns true once the local replica of the meta group has applied all committed writes.
    async fn catch_up(&self, limit: Duration) -> bool {
        matches!(timeout(limit, self.host.meta.confirmed()).await, Ok(Ok(_)))
    }

    /// Writes one page of queued events. After a conflict with another node, the events stay queued.
    async fn write_events(&self, kind: EventKind) -> Result<()> {
        let queued = self.host.events().queued(kind);
        if queued.is_empty() {
            return Ok(());
        }

        let (change, appended) = self.read_pages(kind).await?.append(&queued);
        let mut ticket = self.host.meta.route().propose_command(Command::from(change))?;
        let outcome = timeout(self.host.settings.patience(), &mut ticket).await;
        let outcome = outcome.unwrap_or_else(|_| Err(ticket.give_up()))?;

        if matches!(outcome, Outcome::Put { .. }) {
            self.host.events().remove(kind, &queued[..appended]);
        }
        Ok(())
    }

    async fn read_pages(&self, kind: EventKind) -> Result<PageRing> {
        let replica = self.host.meta.replica()?;
        let read = move || replica.state().with_engine(|engine| PageRing::read(engine, kind));
        offload(read).await.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
    }

    /// Tries to write the range deletes, restores and purges of the last requests before a shutdown.
    pub async fn flush_events(&self) {
        let flush = async {
            for kind in [EventKind::RangeDelete, EventKind::Restore, EventKind::History] {
                while self.may_write_events()
                    && !self.host.events().queued(kind).is_empty()
                    && self.catch_up(FLUSH_TIMEOUT).await
                    && self.write_events(kind).await.is_ok()
                {}
            }
        };
        // The audit log has the events that are lost here.
        let _ = timeout(FLUSH_TIMEOUT, flush).await;
    }

    /// Returns the events of `kinds` from the meta group and from this node's queue.
    ///
    /// # Errors
    ///
    /// NOT_SERVING if this node has no replica of the meta group; engine errors.
    pub async fn list_events(&self, kinds: &[EventKind]) -> Result<EventList> {
        // Read the queue first, so that an event that is replicated meanwhile is not missed.
        let mut events: Vec<_> =
            kinds.iter().flat_map(|kind| self.host.events().queued(*kind)).collect();

        let mut warnings = Vec::new();
        if !self.catch_up(QUORUM_TIMEOUT).await {
            warnings.push(format!(
                "node {} cannot reach a quorum of the meta group, so recent events of other nodes may be missing",
                self.host.name()
            ));
        }

        for kind in kinds {
            events.extend(self.read_pages(*kind).await?.into_events());
        }
        merge_copies(&mut events);
        warnings.extend(kinds.iter().filter_map(|kind| describe_dropped(&events, *kind)));

        let mut events = range_deletes::summarize(&events);
        events.reverse();
        Ok(EventList { events, warnings })
    }
}

fn describe_dropped(events: &[Event], kind: EventKind) -> Option<String> {
    let dropped: u64 = events.iter().filter(|it| it.kind == kind).map(|it| it.dropped).sum();
    (dropped > 0).then(|| {
        format!(
            "about {dropped} {} events were dropped, because they could not be replicated in time",
            kind.name()
        )
    })
}
