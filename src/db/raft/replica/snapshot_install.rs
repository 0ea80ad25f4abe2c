//! Installs a snapshot from the leader, unless the local log already has the snapshot's last entry.
//!
//! openraft mishandles a snapshot that the log covers, and a snapshot that has to wait in its command
//! queue (`docs/internals/openraft.md`). The follower therefore first sends itself a **probe**: an
//! empty AppendEntries request that follows the snapshot's last entry.
//!
//! * Success means that the log has the entry durably, so the snapshot is redundant.
//! * A conflict is reported through the command queue, so the queue is then empty. Other appends and
//!   snapshots, which could block the queue again, are excluded until openraft has the snapshot.

use std::future::pending;
use std::path::Path;

use kvstore_core::error::Reason;
use openraft::errors::RaftError;

use super::{OpenRaft, Replica};
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::blocking;
use crate::raft::message::{Rejection, Reply};
use crate::raft::state::SnapshotData;
use crate::raft::types::{AppendReply, AppendRequest, Snapshot, TypeConfig, Vote};

impl Replica {
    /// Installs the snapshot whose files are in `directory`, sent by the leader with `vote`.
    pub(crate) async fn install_snapshot(&self, vote: Vote, directory: &Path) -> Reply {
        let staged = blocking(|| self.state.stage(directory));
        let (meta, snapshot) = match staged {
            Ok(staged) => staged,
            Err(error) => {
                if error.reason() == Reason::Corruption {
                    tracing::warn!(group = %self.group, %error, "rejected a corrupt snapshot; the leader will verify its own files");
                }
                return Reply::Refused(Rejection::NotHere(error.to_string()));
            }
        };
        let raft = match self.raft() {
            Ok(raft) => raft,
            Err(error) => return Reply::Refused(Rejection::NotHere(error.message().to_owned())),
        };

        // A leader may be deposed just before it takes the checkpoint, and openraft would panic.
        if meta.last_log_id.is_some_and(|last| last.leader_id > vote.leader_id) {
            return self.not_here("the snapshot has entries of a later leader than its sender");
        }

        let index = meta.last_log_id.map_or(0, |log_id| log_id.index);
        match self.probe_and_install(raft, vote, Snapshot { meta, snapshot }).await {
            Ok(local_vote) => {
                self.settings.metrics.snapshots_received.inc();
                tracing::info!(group = %self.group, index, "installed a snapshot from the leader");
                Reply::Installed(local_vote)
            }
            Err(error) => self.refuse_failed(&error),
        }
    }

    /// Returns this replica's vote. If it equals `vote`, all that `snapshot` covers is durable here.
    async fn probe_and_install(
        &self,
        raft: &OpenRaft,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<Vote, RaftError<TypeConfig>> {
        if injected_bugs::is(Bug::UnprobedSnapshot) {
            return Ok(raft.install_full_snapshot(vote, snapshot).await?.vote);
        }

        let exclusive = self.appending.write().await;
        let last = snapshot.meta.last_log_id;
        let probe =
            AppendRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: None };
        match raft.append_entries(probe).await? {
            AppendReply::Success => return Ok(vote),
            AppendReply::HigherVote(higher) => return Ok(higher),
            AppendReply::Conflict | AppendReply::PartialSuccess(_) => {}
        }

        // Heartbeats must pass during the installation, because the leader's quorum may need them.
        let readmit_appends = async {
            // If openraft stops, the installation returns the error.
            let _ = raft.watch_commit_progress().wait_until_ge(&last).await;
            drop(exclusive);
            pending().await
        };
        tokio::select! {
            biased;
            response = raft.install_full_snapshot(vote, snapshot) => Ok(response?.vote),
            never = readmit_appends => never,
        }
    }
}
