//! Makes the countdown of the automatic split visible on every node, and times its postponement.
//!
//! Only the meta group's leader runs the countdown. The other nodes request its [`Countdown`],
//! so that all nodes report the same value without comparing clocks.

use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::{ClusterState, ShardLayout, SplitPostponement};
use kvstore_core::error::Result;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::node::Host;
use crate::node::controller::shard_count::SplitPlanner;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;

const RPC: PeerRpc<(), Option<Countdown>> =
    PeerRpc::new(AskKind::SplitCountdown, Encoding::EMPTY, Encoding::JSON).on_control_lane();

/// How often the leader stores the remainder of a postponement. A restart of all nodes extends the
/// postponement by at most this much, plus the downtime.
const CHECKPOINT_INTERVAL: Duration = Duration::from_mins(10);

/// The state of the countdown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Countdown {
    /// The split begins after this time.
    Running(Duration),
    /// The countdown is not running, or is unknown, for this reason.
    Waiting(String),
}

/// An automatic split that has not begun.
#[derive(Debug)]
pub struct PendingSplit {
    /// `None` if the nodes' settings disagree.
    pub layout: Option<ShardLayout>,
    pub countdown: Countdown,
    pub is_postponed: bool,
    /// Why the cluster needs the split.
    pub reason: String,
}

/// Measures the postponement from the time at which this node first saw it. That is never before
/// its commit, so a postponement can end late but not early. Runs on every node, so that a new
/// leader continues where its predecessor stopped.
pub(super) struct PostponementTimer {
    postponement: SplitPostponement,
    seen_at: Instant,
}

impl PostponementTimer {
    pub(super) fn new() -> Self {
        Self { postponement: SplitPostponement::default(), seen_at: Instant::now() }
    }

    /// Restarts the timer if `state` has another postponement.
    pub(super) fn follow(&mut self, state: &ClusterState) {
        if self.postponement != state.split_postponement() {
            self.postponement = state.split_postponement();
            self.seen_at = Instant::now();
        }
    }

    pub(super) fn remaining(&self) -> Duration {
        Duration::from_secs(self.postponement.seconds.into()).saturating_sub(self.seen_at.elapsed())
    }

    /// Stores the remaining time, if the postponement has ended or a checkpoint is due.
    pub(super) async fn checkpoint(&self, host: &Host) -> Result<()> {
        let elapsed = self.seen_at.elapsed();
        let is_due = self.remaining().is_zero() || elapsed >= CHECKPOINT_INTERVAL;
        if self.postponement.seconds == 0 || !is_due {
            return Ok(());
        }

        let elapsed = u32::try_from(elapsed.as_secs()).unwrap_or(u32::MAX);
        let seconds = self.postponement.seconds.saturating_sub(elapsed);
        let shorten = |state: &mut ClusterState| {
            Ok(state.shorten_split_postponement(self.postponement, seconds))
        };
        host.meta().change(shorten).await.map(drop)
    }
}

/// The countdown as the leader last evaluated it.
pub(in crate::node) struct PublishedCountdown {
    countdown: Countdown,
    /// The number of the postponement that the countdown includes.
    postponement_request: u64,
    evaluated_at: Instant,
}

impl SplitPlanner {
    /// Publishes the countdown that this node has evaluated for `state` as the leader.
    pub(super) fn publish_countdown(&self, state: &ClusterState, countdown: Countdown) {
        *self.split_countdown.lock() = Some(PublishedCountdown {
            countdown,
            postponement_request: state.split_postponement().request,
            evaluated_at: Instant::now(),
        });
    }

    /// Returns this node's encoded countdown, which is `null` unless it leads the meta group.
    pub(in crate::node) fn respond_with_countdown(&self, payload: &[u8]) -> Option<Bytes> {
        RPC.respond(payload, |()| self.own_countdown())
    }

    fn own_countdown(&self) -> Option<Countdown> {
        let state = self.host.meta.state().filter(|_| self.host.meta.is_led_here())?;
        let postponement = state.split_postponement();
        let published = self.split_countdown.lock();
        let published = published.as_ref()?;
        let Countdown::Running(remaining) = published.countdown else {
            return Some(published.countdown.clone());
        };

        let remaining = remaining.saturating_sub(published.evaluated_at.elapsed());
        if published.postponement_request == postponement.request {
            return Some(Countdown::Running(remaining));
        }
        // The controller has not seen the latest postponement yet. A removal restarts the grace period.
        if postponement.seconds == 0 {
            return Some(Countdown::Running(self.split_proposal(&state)?.delay));
        }
        Some(Countdown::Running(remaining.max(Duration::from_secs(postponement.seconds.into()))))
    }

    async fn countdown_of_leader(&self) -> Countdown {
        let leader =
            self.host.meta.route().local_replica().and_then(|replica| replica.status().leader);
        let Some(leader) = leader else {
            return Countdown::Waiting("the meta group has no leader".to_owned());
        };

        let countdown = if leader == *self.host.name() {
            self.own_countdown()
        } else {
            let limit =
                self.host.settings.election_timeout + self.health.round_trip_allowance(&leader);
            RPC.call(&self.host, &leader, &(), limit).await.ok().flatten()
        };
        countdown.unwrap_or_else(|| {
            Countdown::Waiting(format!(
                "the countdown may be running, but node {leader}, which leads the meta group, did not report it"
            ))
        })
    }

    /// Returns the automatic split that the cluster is heading for, if there is one.
    pub async fn pending_split(&self) -> Option<PendingSplit> {
        let state = self.host.meta.state()?;
        let proposal = self.split_proposal(&state)?;

        let layout = proposal.layout(&state, self.split_policy().preference);
        let countdown = match &layout {
            Ok(_) => self.countdown_of_leader().await,
            Err(why) => Countdown::Waiting(why.to_string()),
        };
        let is_postponed = state.split_postponement().seconds > 0;
        Some(PendingSplit { layout: layout.ok(), countdown, is_postponed, reason: proposal.reason })
    }
}
