//! The settings that all groups of a node share, and the openraft configuration derived from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::VersionGate;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::telemetry::ReplicaMetrics;
use kvstore_net::peers::transport::{Lane, Transport};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::Clock;
use kvstore_storage::wal::Level;
use openraft::{Config, SnapshotPolicy};
use uuid::Uuid;

use super::APPEND_ENTRIES_MAX;
use crate::raft::committer::Committers;
use crate::raft::disk_space::DiskSpace;
use crate::raft::queued::Budget;
use crate::raft::types::NodeName;

/// How long a command or read waits for a leader, in election timeouts.
const LEADER_WAIT_TIMEOUTS: u32 = 4;

/// Timeout for sending and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(10);

/// The settings that all groups of a node share.
#[derive(Clone)]
pub struct Settings {
    /// The cluster id.
    pub cluster: Uuid,
    /// The cluster version that new commands may use. The node keeps it current.
    pub cluster_version: Arc<AtomicU32>,
    /// The name of this node.
    pub node: NodeName,
    /// Maximum time without contact from the leader before an election starts. Also the length of
    /// the leader's lease.
    pub election_timeout: Duration,
    /// Interval between a leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// Number of entries to keep in the log after a snapshot covers them, for followers that were
    /// briefly down.
    pub log_keep: u64,
    /// A new replica catches up by log replication if the log was never purged and has at most this
    /// many bytes. Otherwise the replica receives a snapshot.
    pub log_sent_bytes: u64,
    /// How long a replica without a leader keeps serving stale reads, or `None` for no limit.
    pub stale_max: Option<Duration>,
    /// True if followers serve linearizable reads. Otherwise only the leader does.
    pub follower_reads: bool,
    /// Limits the size of in-flight commands across all groups.
    pub budget: Budget,
    /// Checks whether the disk has enough free space for commands that add data.
    pub room: Arc<DiskSpace>,
    /// The durability of acknowledged writes in standalone mode. Replicated writes are always
    /// synced.
    pub safety: Level,
    /// Commits writes in standalone mode.
    pub committers: Arc<Committers>,
    /// Sends messages to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Metrics shared by all replicas.
    pub metrics: Arc<ReplicaMetrics>,
    /// The clock from which a leader sets the group's time (`clock.rs`).
    pub clock: Arc<dyn Clock>,
    /// The directory for outgoing checkpoints.
    pub outbox: PathBuf,
    /// The file system that holds `outbox`.
    pub fs: Arc<dyn FileSystem>,
}

impl VersionGate for Settings {
    fn active_version(&self) -> Option<u32> {
        Some(self.cluster_version.load(Ordering::Relaxed))
    }
}

impl Settings {
    /// Returns how long a command or read waits for a leader.
    pub fn patience(&self) -> Duration {
        self.election_timeout * LEADER_WAIT_TIMEOUTS
    }

    /// Returns true if `node` replies to an empty message within an election timeout. Unlike
    /// [`Transport::reaches`], this detects a frozen or stopping node that has open connections.
    pub(crate) async fn responds(&self, node: &NodeName) -> bool {
        self.transport.call(node, Lane::Control, Bytes::new(), self.election_timeout).await.is_ok()
    }

    /// Returns how long a leader that has lost its quorum stops sending AppendEntries requests.
    /// This is the shortest pause that lets the other replicas elect a new leader. The leader then
    /// sends requests for the same length of time before it pauses again.
    pub(super) fn silence(&self) -> Duration {
        self.election_timeout * 2
    }

    /// Builds the openraft configuration from these settings.
    pub(super) fn openraft(&self) -> Result<Arc<Config>> {
        let config = Config {
            // Disable openraft's handling of quorum loss, because it would mistake a quiesced group
            // for one without a quorum. Instead, `Replica::send_heartbeats` detects the loss and
            // pauses the leader's AppendEntries requests, so that the followers can elect a new
            // leader.
            quorum_loss_probe_interval: None,
            // Disable openraft's automatic purging, because it could conflict with a pending purge.
            // The node decides when to purge.
            max_in_snapshot_log_to_keep: u64::MAX,
            ..config(self.election_timeout, self.heartbeat_interval)
        };
        config.validate().map(Arc::new).map_err(|error| {
            Error::new(Reason::Internal, format!("invalid Raft configuration: {error}"))
        })
    }
}

/// Builds the part of the openraft configuration that depends on the election timeout and the
/// heartbeat interval.
fn config(election_timeout: Duration, heartbeat_interval: Duration) -> Config {
    Config {
        cluster_name: "kvstore".to_owned(),
        election_timeout_min: millis(election_timeout) * 2 / 3,
        election_timeout_max: millis(election_timeout),
        // `Replica::send_heartbeats` sends the heartbeats. openraft uses `heartbeat_interval`
        // only as their timeout.
        enable_heartbeat: false,
        heartbeat_interval: millis(election_timeout) / 3,
        heartbeat_min_interval: Some(millis(heartbeat_interval) * 2 / 3),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        max_payload_entries: APPEND_ENTRIES_MAX,
        max_append_entries: Some(2 * APPEND_ENTRIES_MAX),
        snapshot_policy: SnapshotPolicy::Never,
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        ..Config::default()
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_allowed_timeouts_give_a_valid_openraft_config() {
        for election_ms in (50..1100).chain([5_000, 300_000]) {
            for heartbeat_ms in 10..=election_ms / 3 {
                let [election, heartbeat] = [election_ms, heartbeat_ms].map(Duration::from_millis);
                let fits = config(election, heartbeat).validate();
                assert!(fits.is_ok(), "{election:?}, {heartbeat:?}: {fits:?}");
            }
        }
    }
}
