//! Reads the change logs of earlier layouts (`node/retired_logs`).

use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use tokio::time::{Instant, timeout_at};

use super::Layouts;
use crate::state_machine::Changes;

impl Layouts {
    /// Reads about `bytes_max` bytes, up to 1 MiB, from the change log of a retired source. The
    /// result starts at the change `from`, and is empty only at the final position. Returns `None`
    /// if that change is permanently gone or never existed.
    ///
    /// # Errors
    ///
    /// NO_QUORUM, NO_LEADER or NOT_SERVING if a later call may succeed.
    pub async fn read_retired_log(
        &self,
        shard: ShardId,
        from: u64,
        bytes_max: usize,
        deadline: Instant,
    ) -> Result<Option<Changes>> {
        let Some(node) = self.base_route().owner() else {
            return Err(Error::new(Reason::NotServing, "the node is starting or stopping"));
        };

        let read = node.retired_logs.read_retired_log(shard, from, bytes_max);
        timeout_at(deadline, read).await.unwrap_or_else(|_| {
            let message = format!("{shard}: no node returned the retired change log in time");
            Err(Error::new(Reason::NoQuorum, message))
        })
    }
}
