//! Pipelines a leader's heartbeats to one follower, so that queueing delay does not cost the leader
//! its quorum.
//!
//! openraft abandons a heartbeat after a third of the election timeout. A large entry or a snapshot
//! can fill a router's queue for longer than that, and the resulting election would restart the
//! transfer. A late response therefore counts for the heartbeat that is pending when it arrives.
//!
//! That overstates openraft's lease, which affects only liveness: lease reads use the true send
//! times (`guards.rs`), and other reads have their own quorum check (`replica/quorum.rs`).

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::StreamAppendError;

use super::network::AppendResult;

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
            let is_transferable =
                matches!(result, Ok(Ok(_) | Err(StreamAppendError::HigherVote(_))));
            if number == latest || is_transferable {
                return result;
            }
        }
    }
}
