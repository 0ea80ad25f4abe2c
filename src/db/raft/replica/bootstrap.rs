//! Completes the bootstrap of a group whose first candidate has failed.
//!
//! A new replica grants votes before it knows the membership, and openraft refuses to initialize a
//! replica that has voted. If the candidate fails before it replicates the first entry, the other
//! voters could therefore never start an election. They write that entry into their logs instead.
//!
//! This is as safe as initializing several replicas concurrently: the entry has term 0 and the same
//! members on every replica, and the replica keeps its vote.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::vote::RaftLeaderId as _;

use super::{Replica, StartMode};
use crate::raft::types::{Entry, LeaderId, LogId, Membership, NodeName, ReplicaId};

impl Replica {
    /// True if this replica has voted, but has no entry and no leader that could send one.
    pub(crate) fn is_bootstrap_stalled(&self) -> bool {
        self.log.vote().is_some_and(|vote| vote.leader_id.term > 0)
            && self.has_no_entries()
            && self.last_contact.silence() > self.settings.patience()
    }

    /// Stops this replica, and returns its successor, whose log starts with the initial `voters`.
    pub(crate) async fn restart_with_voters(
        &self,
        voters: BTreeMap<ReplicaId, NodeName>,
    ) -> Result<Arc<Self>> {
        let group = self.group;
        assert!(voters.contains_key(&self.id), "only an initial voter bootstraps a group");
        let members = Membership::new(vec![voters.keys().copied().collect()], voters);
        let members = members.expect("every voter has a node");

        // A leader's entries can arrive until the replica has stopped.
        self.stop().await;
        if self.has_no_entries() {
            let failed = |error| Error::new(Reason::ReadOnly, format!("{group}: {error}"));
            let id = LogId::new(LeaderId::new(0, self.id), 0);
            let entry = Entry::new(id, EntryPayload::Membership(members));
            self.log.append_entry(entry).map_err(failed)?;
            self.log.durable(0).await.map_err(failed)?;
        }

        let state = Arc::clone(&self.state);
        let settings = self.settings.clone();
        Self::start(group, self.id, self.log.clone(), state, settings, StartMode::WithOthers).await
    }

    fn has_no_entries(&self) -> bool {
        self.log.last_log_id().is_none() && self.state.applied().is_none()
    }
}
