//! Deletes a key range of any size.
//!
//! A node ends the call after a time limit and reports how many keys it has deleted so far. The
//! client then sends the request again to delete the rest. This is always safe, because deletion is
//! idempotent.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::call::{Backoff, CallPolicy};
use super::{Client, Failure, kv};
use crate::proto::v1::DeleteRangeRequest;

impl Client {
    /// Deletes the keys in a range. Returns the total count that the nodes reported.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<u64, Failure> {
        let policy = CallPolicy::part();
        let (mut deleted, mut waits, mut unknown) = (0, Backoff::default(), None);
        loop {
            let delete = async |channel, request| kv(channel).delete_range(request).await;
            let failure = match self.routed(policy, &request, delete).await {
                Ok(answer) => return Ok(deleted + answer.deleted),
                Err(failure) => failure,
            };
            let more = failure.metadata.get("deleted").and_then(|text| text.parse::<u64>().ok());
            if let Some(more @ 1..) = more {
                deleted += more;
                waits = Backoff::default();
            }
            let left = self.deadline.map_or(Duration::MAX, |deadline| deadline - Instant::now());
            let Some(wait) =
                waits.next(&failure).filter(|wait| failure.maybe_applied && *wait < left)
            else {
                let mut failure = failure.after(unknown);
                if deleted > 0 {
                    let message = &failure.message;
                    failure.message = format!("{message}; {deleted} keys were deleted in total");
                }
                return Err(failure);
            };
            unknown = Some(failure);
            sleep(wait).await;
        }
    }
}
