//! Detects Raft groups and replicas that have work to do, but do not advance.
//!
//! Each sample lists the backlogs with their positions, and a backlog is stalled once its position
//! has not changed for a time limit. An idle or quiesced group has no backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::alarms::AlarmSignals;
use kvstore_core::types::ShardId;
use kvstore_db::node::Node;
use kvstore_db::raft::Status;
use kvstore_db::raft::types::GroupId;

use crate::monitoring::readiness::META;

/// How long a backlog may stay at one position.
const STALL_LIMIT: Duration = Duration::from_secs(15);

/// The limit while data flows to the peer, which may be receiving one large entry. It is finite,
/// because the data may also be retransmissions or belong to other groups.
const TRANSFER_LIMIT: Duration = Duration::from_mins(1);

/// The limit for a snapshot that waits for the receiver or is being installed. The leader cannot
/// observe the progress of either.
const SNAPSHOT_LIMIT: Duration = Duration::from_mins(10);

/// Data flows to a peer if this much has been delivered within [`STALL_LIMIT`].
const TRANSFER_BYTES_MIN: u64 = 256 << 10;

/// The work that a backlog waits for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Commit,
    Apply,
    Replicate(NodeName),
}

/// A log index, and the snapshot bytes that have been sent.
type Position = (u64, u64);

struct Backlog {
    stage: Stage,
    position: Position,
    limit: Duration,
}

/// The state of a local replica.
#[derive(Default)]
struct ReplicaSample {
    status: Status,
    /// True if the replica has committed entries that it has not applied.
    is_applying: bool,
    /// The last entry that was purged from the log.
    purged_index: Option<u64>,
}

/// Finds the inputs of the `commits_stalled` and `replica_stalled` alarms.
#[derive(Default)]
pub(super) struct ProgressTracker {
    /// The position of each backlog, when it got there, and its longest limit since then.
    backlogs: BTreeMap<(GroupId, Stage), (Position, Instant, Duration)>,
    /// The bytes delivered to each reachable peer, and when they last grew by
    /// [`TRANSFER_BYTES_MIN`].
    peers: BTreeMap<NodeName, (u64, Option<Instant>)>,
}

impl ProgressTracker {
    /// Adds the stalls that `node` can observe to `inputs`. `delivered` has the bytes delivered to
    /// each reachable peer. Other alarms cover the replicas on unreachable nodes.
    pub(super) fn sample(
        &mut self,
        inputs: &mut AlarmSignals,
        node: &Node,
        delivered: BTreeMap<NodeName, u64>,
        now: Instant,
    ) {
        // A retired source loses its peers while it waits for the copy of its change log.
        let mut replicas = node.replicas();
        replicas.retain(|it| node.route(it.group()).is_some_and(|route| !route.was_split()));

        let replicas = replicas.into_iter().chain(node.replica(GroupId::META));
        let samples = replicas.map(|replica| ReplicaSample {
            status: Status { applied_index: replica.applied_index(), ..replica.status() },
            is_applying: replica.has_entries_to_apply(),
            purged_index: replica.purged_index(),
        });
        let samples: Vec<_> = samples.collect();

        self.record_deliveries(delivered, now);
        for (group, stage) in self.find_stalls(&samples, now) {
            let name =
                if group == GroupId::META { META.to_owned() } else { ShardId(group.0).to_string() };
            match stage {
                Stage::Commit => inputs.stalled_commits.push(name),
                Stage::Apply => {
                    inputs.stalled_replicas.push(format!("{name} on {} (applying)", node.name()));
                }
                Stage::Replicate(peer) => inputs.stalled_replicas.push(format!("{name} on {peer}")),
            }
        }
    }

    fn record_deliveries(&mut self, delivered: BTreeMap<NodeName, u64>, now: Instant) {
        self.peers.retain(|peer, _| delivered.contains_key(peer));
        for (peer, bytes) in delivered {
            let (counted, grew_at) = self.peers.entry(peer).or_insert((bytes, None));
            if bytes.abs_diff(*counted) >= TRANSFER_BYTES_MIN {
                *counted = bytes;
                *grew_at = Some(now);
            }
        }
    }

    fn find_stalls(
        &mut self,
        samples: &[ReplicaSample],
        now: Instant,
    ) -> BTreeSet<(GroupId, Stage)> {
        let copies = samples.iter().flat_map(|sample| sample.status.copies.values());
        let snapshot_bytes = copies.map(|copy| copy.bytes).sum();
        let previous = std::mem::take(&mut self.backlogs);

        let mut stalls = BTreeSet::new();
        for sample in samples {
            let mut backlogs = self.follower_backlogs(sample, snapshot_bytes, now);
            backlogs.extend(self.local_backlog(sample, now));

            // A follower times its uncommitted entries too, so that elections do not hide a stall.
            let leads = sample.status.leads && sample.status.leader.is_some();
            for Backlog { stage, position, limit } in backlogs {
                let is_reported = leads || stage == Stage::Apply;
                let key = (sample.status.group, stage);
                let (since, limit) = match previous.get(&key) {
                    Some(&(before, since, longest)) if before == position => {
                        let has_expired = now.duration_since(since) >= longest;
                        (since, if has_expired { longest } else { longest.max(limit) })
                    }
                    _ => (now, limit),
                };

                if is_reported && now.duration_since(since) >= limit {
                    stalls.insert(key.clone());
                }
                self.backlogs.insert(key, (position, since, limit));
            }
        }
        stalls
    }

    fn local_backlog(&self, sample: &ReplicaSample, now: Instant) -> Option<Backlog> {
        let status = &sample.status;
        let position = (status.applied_index, 0);
        if sample.is_applying {
            return Some(Backlog { stage: Stage::Apply, position, limit: STALL_LIMIT });
        }

        let limits = status.replicas.values().filter_map(|peer| self.limit_for(peer, now));
        let limit = limits.max().unwrap_or(STALL_LIMIT);
        let has_uncommitted = status.last_index > status.applied_index;
        has_uncommitted.then_some(Backlog { stage: Stage::Commit, position, limit })
    }

    /// Returns the backlogs of a leader's followers and learners. `snapshot_bytes` is the progress
    /// of all snapshots that this node sends, behind which another snapshot may be queued.
    fn follower_backlogs(
        &self,
        sample: &ReplicaSample,
        snapshot_bytes: u64,
        now: Instant,
    ) -> Vec<Backlog> {
        let status = &sample.status;
        let lagging = status.lag.iter().filter(|(_, lag)| **lag != Some(0));
        let backlogs = lagging.filter_map(|(replica, lag)| {
            let peer = status.replicas.get(replica)?;
            let append_limit = self.limit_for(peer, now)?;
            let matched = lag.map(|lag| status.last_index.saturating_sub(lag));

            let (bytes, limit) = match status.copies.get(replica) {
                Some(copy) if (1..copy.of).contains(&copy.bytes) => (copy.bytes, TRANSFER_LIMIT),
                Some(copy) => (copy.bytes, SNAPSHOT_LIMIT),
                None if matched < sample.purged_index => (snapshot_bytes, SNAPSHOT_LIMIT),
                None => (0, append_limit),
            };
            let position = (matched.unwrap_or(0), bytes);
            Some(Backlog { stage: Stage::Replicate(peer.clone()), position, limit })
        });
        backlogs.collect()
    }

    /// Returns how long an entry may take to reach `peer`, or `None` if the peer is unreachable.
    fn limit_for(&self, peer: &NodeName, now: Instant) -> Option<Duration> {
        let (_, grew_at) = self.peers.get(peer)?;
        let is_flowing = grew_at.is_some_and(|at| now.duration_since(at) < STALL_LIMIT);
        Some(if is_flowing { TRANSFER_LIMIT } else { STALL_LIMIT })
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::peers::TransferStatus;

    use super::*;

    /// Returns a leader with 100 entries, whose follower on n2 is `lag` entries behind.
    fn leader(applied_index: u64, lag: u64) -> ReplicaSample {
        let status = Status {
            leads: true,
            leader: Some("n1".into()),
            replicas: [(1, "n1".into()), (2, "n2".into()), (3, "down".into())].into(),
            lag: [(2, Some(lag)), (3, None)].into(),
            last_index: 100,
            applied_index,
            ..Status::default()
        };
        ReplicaSample { status, ..ReplicaSample::default() }
    }

    /// Returns the first stall and its second, while `rate` bytes per second are delivered to n2.
    fn first_stall(rate: u64, sample: impl Fn(u64) -> ReplicaSample) -> Option<(u64, Stage)> {
        let mut tracker = ProgressTracker::default();
        let start = Instant::now();

        (0..900).find_map(|second| {
            let now = start + Duration::from_secs(second);
            tracker.record_deliveries([("n2".into(), rate * second)].into(), now);
            let (_, stage) = tracker.find_stalls(&[sample(second)], now).pop_first()?;
            Some((second, stage))
        })
    }

    #[test]
    fn idle_and_slow_groups_are_not_stalled() {
        assert_eq!(first_stall(0, |_| leader(100, 0)), None);
        assert_eq!(first_stall(0, |second| leader(second / 10, 100 - second / 10)), None);
    }

    #[test]
    fn each_stage_can_stall() {
        let applying = |_| ReplicaSample { is_applying: true, ..ReplicaSample::default() };
        assert_eq!(first_stall(0, applying), Some((15, Stage::Apply)));
        assert_eq!(first_stall(0, |_| leader(99, 1)), Some((15, Stage::Commit)));

        let under_load = |second| {
            let mut sample = leader(100 + second, 1 + second);
            sample.status.last_index += second;
            sample
        };
        assert_eq!(first_stall(0, under_load), Some((15, Stage::Replicate("n2".into()))));
    }

    #[test]
    fn elections_do_not_hide_stalled_commits() {
        let sample = |second| {
            let mut sample = leader(99, 0);
            sample.status.leads = second % 10 < 5;
            sample
        };
        assert_eq!(first_stall(0, sample), Some((20, Stage::Commit)));
    }

    #[test]
    fn large_entries_get_more_time_but_endless_retransmission_is_a_stall() {
        assert_eq!(first_stall(100_000, |second| leader(second / 50, 100 - second / 50)), None);
        assert_eq!(first_stall(100_000, |_| leader(99, 1)), Some((60, Stage::Commit)));
    }

    #[test]
    fn snapshot_is_stalled_only_without_progress() {
        let sending = |replica, bytes| {
            let mut sample = ReplicaSample { purged_index: Some(80), ..leader(100, 50) };
            sample.status.copies.insert(replica, TransferStatus { bytes, of: 1_000, left: None });
            sample
        };
        let stalled_at = |second| Some((second, Stage::Replicate("n2".into())));

        assert_eq!(first_stall(0, |second| sending(2, second)), None);
        assert_eq!(first_stall(0, |second| sending(3, second)), None, "queued behind another");
        assert_eq!(first_stall(0, |_| sending(2, 500)), stalled_at(60));
        assert_eq!(first_stall(0, |_| sending(2, 1_000)), stalled_at(600));
    }
}
