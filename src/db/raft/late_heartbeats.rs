//! Pipelines a leader's heartbeats to one follower, so that queueing delay does not cost the leader
//! its quorum.
//!
//! openraft has one heartbeat in flight at a time, and dates its lease from that heartbeat's send
//! time. A large entry or a snapshot can fill a router's queue for so long that this lease expires,
//! and the resulting election would restart the transfer. The leader therefore keeps sending, and a
//! late response counts for the heartbeat that is pending when it arrives.
//!
//! That overstates openraft's lease, which affects only liveness: lease reads use the true send
//! times ([`Acknowledgements`]), and other reads have their own quorum check (`replica/quorum.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::AppendError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::network::AppendResult;
use super::types::{LeaderId, ReplicaId};

/// The unanswered heartbeats of one leader term. Their timeout bounds their number.
#[derive(Default)]
pub(super) struct PendingHeartbeats {
    calls: FuturesUnordered<BoxFuture<'static, (u64, AppendResult)>>,
    latest: u64,
}

impl PendingHeartbeats {
    /// Returns the result of `call`, or the response to an earlier heartbeat if that arrives first.
    /// If the future is dropped, `call` stays pending.
    pub(super) async fn next_response(
        &mut self,
        call: impl Future<Output = AppendResult> + Send + 'static,
    ) -> AppendResult {
        // Responses that have already arrived may be very old, for example in a quiesced group.
        while let Some(Some(_)) = self.calls.next().now_or_never() {}

        self.latest += 1;
        let latest = self.latest;
        self.calls.push(Box::pin(call.map(move |result| (latest, result))));

        loop {
            let (number, result) = self.calls.next().await.expect("the latest call is pending");
            // A conflict or a failure describes only its own request.
            let is_transferable = matches!(result, Ok(Ok(_) | Err(AppendError::HigherVote(_))));
            if number == latest || is_transferable {
                return result;
            }
        }
    }
}

/// For each follower, the send time of the latest AppendEntries request that it acknowledged.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements(Mutex<BTreeMap<ReplicaId, (LeaderId, Instant)>>);

impl Acknowledgements {
    /// Records that `follower` acknowledged an AppendEntries request from `leader`. `sent` is the
    /// request's send time.
    pub(super) fn record(&self, follower: ReplicaId, leader: LeaderId, sent: Instant) {
        let mut followers = self.0.lock();
        let latest = followers.entry(follower).or_insert((leader, sent));
        *latest = (leader, sent).max(*latest);
    }

    /// Returns the followers that have acknowledged a recent request from `leader`. A request is
    /// recent if it was sent less than `age` ago.
    pub(super) fn within(&self, leader: LeaderId, age: Duration) -> BTreeSet<ReplicaId> {
        let followers = self.0.lock();
        let recent = followers.iter().filter(|(_, (by, at))| *by == leader && at.elapsed() < age);
        recent.map(|(follower, _)| *follower).collect()
    }
}
