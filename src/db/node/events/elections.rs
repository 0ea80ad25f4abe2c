//! Records the elections that this node wins, including leadership transfers.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::sleep;

use super::{Event, EventKind};
use crate::node::Node;
use crate::raft::types::GroupId;

impl Node {
    /// Polls the local replicas once per election timeout. Groups that were won in the same interval
    /// share one event, because the failure of one node causes an election in many groups.
    pub(in crate::node) async fn record_elections(self: Arc<Self>) {
        let mut recorded_terms = BTreeMap::new();
        loop {
            sleep(self.settings.election_timeout).await;
            let Some(state) = self.meta.state() else { continue };
            recorded_terms.retain(|group, _| self.replica(*group).is_some());

            let mut won = Vec::new();
            for (group, replica) in self.replicas.load().iter() {
                if !replica.is_alone()
                    && let Some(leader) = replica.leader_term()
                    && recorded_terms.insert(*group, leader.term) != Some(leader.term)
                {
                    let is_unsplit = *group == GroupId(state.unsplit_id().0);
                    let name =
                        if is_unsplit { "the only shard".to_owned() } else { group.to_string() };
                    won.push(format!("{name} (term {})", leader.term));
                }
            }

            if !won.is_empty() {
                let text = format!("node {} became the leader of {}", self.name(), won.join(", "));
                self.events()
                    .record(Event::new(EventKind::Election, &text).with("groups", won.len()));
            }
        }
    }
}
