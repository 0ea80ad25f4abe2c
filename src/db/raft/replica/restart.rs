//! Starts an election as soon as a restarted replica may vote again.
//!
//! A replica may have granted a leader lease just before it stopped, so openraft withholds its vote
//! for one election timeout after a restart. openraft would then wait for another timeout before it
//! campaigns, which would double the outage after a restart of the whole cluster.

use std::sync::Arc;

use tokio::time::sleep;

use super::Replica;

impl Replica {
    /// Campaigns once the renewed lease has expired, unless a leader has made contact. The election
    /// begins with a pre-vote, which cannot disrupt a healthy leader.
    pub(super) async fn campaign_after_restart(self: Arc<Self>) {
        // The margin covers peers that started slightly later.
        let lease = self.settings.election_timeout;
        sleep(lease + lease / 20).await;

        if !self.is_led() {
            self.campaign_with_pre_vote().await;
        }
    }
}
