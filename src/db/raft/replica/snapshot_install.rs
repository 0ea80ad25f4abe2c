//! Installs a snapshot from the leader.

use std::path::Path;

use kvstore_core::error::Reason;

use super::Replica;
use crate::raft::blocking::blocking;
use crate::raft::message::{Rejection, Reply};
use crate::raft::types::{Snapshot, Vote};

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
        match raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await {
            Ok(response) => {
                self.settings.metrics.snapshots_received.inc();
                tracing::info!(group = %self.group, index, "installed a snapshot from the leader");
                Reply::Installed(response.vote)
            }
            Err(error) => self.refuse_failed(&error),
        }
    }
}
