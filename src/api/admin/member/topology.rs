//! Describes the ring, the nodes and the shards as this member sees them.

use std::collections::BTreeMap;

use kvstore_core::cluster::{
    ClusterState, NodeLifecycle, NodeName, ReplicaChange, Shard, check_zone_diversity,
};
use kvstore_core::types::ShardId;
use kvstore_db::raft::Status;
use kvstore_net::proto::admin::{self, ListNodesResponse, ShardChange};
use kvstore_net::proto::v1::{GetRingResponse, KeyGroups, RingNode, RingShard};

use super::{ClusterAdmin as _, Member, SPLITTING};

impl Member {
    /// Returns the node that should lead a shard: the first planned voter that is neither cordoned
    /// nor degraded.
    fn expected_leader(&self, state: &ClusterState, id: ShardId) -> Option<NodeName> {
        let shard = state.shard(id)?;
        let voters = state.planned(id).iter().filter(|node| shard.votes_on(node));
        voters
            .min_by_key(|node| (self.degradation(node).is_some(), state.is_cordoned(node)))
            .cloned()
    }

    /// Returns the current leader of a shard according to the local replica, or the expected
    /// leader if there is no local replica.
    fn current_leader(
        &self,
        state: &ClusterState,
        shard: ShardId,
        seen: Option<&Status>,
    ) -> Option<NodeName> {
        seen.map_or_else(|| self.expected_leader(state, shard), |status| status.leader.clone())
    }

    /// Describes how an outage of the named node affects the cluster.
    fn describe_outage(&self, name: &NodeName, state: &ClusterState) -> String {
        if (self.is_wiped)(name) {
            return format!(
                "its data directory was wiped; to let it rejoin, run: kvstore node renew {name}"
            );
        }
        if let Ok(node) = self.node()
            && node.is_severed_from(name)
        {
            return format!("other nodes reach it, but its link to {} is broken", node.name());
        }

        let is_stuck = |shard: &Shard| {
            let voters = shard.voters.values();
            let up = voters.clone().filter(|it| self.is_up(it) && shard.votes_on(it)).count();
            voters.clone().any(|voter| voter == name) && 2 * up <= voters.count()
        };
        match state.serving().filter(|(_, shard)| is_stuck(shard)).count() {
            0 => "its shards remain available".to_owned(),
            1 => "1 shard has no majority: it rejects writes and reads".to_owned(),
            stuck => format!("{stuck} shards have no majority: they reject writes and reads"),
        }
    }

    /// Explains why a node that is down remains a member beyond `replace-after`, if its zone is the
    /// reason.
    fn replacement_obstacle(&self, name: &NodeName, state: &ClusterState) -> Option<String> {
        let is_exempt = state.settings.replace_after_seconds == 0 || state.is_cordoned(name);
        if is_exempt || self.is_up(name) || (self.is_wiped)(name) {
            return None;
        }

        let reason = check_zone_diversity(state, name, &self.reached(state)).err()?;
        Some(format!("it is not replaced automatically, because {reason}"))
    }

    fn replica_statuses(&self) -> BTreeMap<u32, Status> {
        let seen = self.node().map_or_default(|node| node.status());
        seen.into_iter().map(|status| (status.group.0, status)).collect()
    }

    pub(super) fn make_ring(&self) -> GetRingResponse {
        // Read the epoch first, so that an outdated state is never cached under a newer epoch.
        let epoch = self.epoch();
        let Ok(state) = self.state() else {
            return GetRingResponse { epoch: 1, ..GetRingResponse::default() };
        };

        let seen = self.replica_statuses();
        let indexes: BTreeMap<&NodeName, u32> = state.members.keys().zip(0..).collect();
        let placement = |(number, (id, shard)): (u32, (ShardId, &Shard))| {
            let known = seen.get(&id.0).and_then(|status| status.leader.clone());
            let leader = known.or_else(|| self.expected_leader(&state, id));
            RingShard {
                shard: number,
                leader: leader.and_then(|name| indexes.get(&name).copied()),
                replicas: shard
                    .voters
                    .values()
                    .filter_map(|name| indexes.get(name).copied())
                    .collect(),
            }
        };

        let nodes = state.members.iter().map(|(name, member)| RingNode {
            id: name.0.clone(),
            address: member.address.clone(),
            up: self.is_up(name),
        });
        let placements: Vec<_> = (0..).zip(state.serving()).map(placement).collect();
        GetRingResponse {
            epoch,
            cluster_version: state.version,
            shards: u32::try_from(placements.len()).unwrap_or(u32::MAX),
            nodes: nodes.collect(),
            placements,
            key_groups: state.key_groups().map(|rule| KeyGroups {
                delimiter: rule.delimiter.to_string(),
                segments: rule.segments.into(),
            }),
        }
    }

    fn describe(
        &self,
        name: &NodeName,
        state: &ClusterState,
        leaders: &[Option<NodeName>],
        meta_voters: &[u64],
    ) -> admin::Node {
        let member = &state.members[name];
        let is_on = |(_, shard): &(ShardId, &Shard)| shard.replicas().any(|(_, node)| node == name);
        let moves = |(id, shard): &(ShardId, &Shard)| {
            shard.votes_on(name) != state.planned(*id).contains(name)
        };
        let moving = state.numbered().filter(moves).count();
        let up = self.is_up(name);
        let (word, detail) = match member.life {
            NodeLifecycle::Member if up => {
                match state.numbered().filter(|it| it.1.renews(name)).count() {
                    0 => ("up", String::new()),
                    renewed => {
                        ("up", format!("{renewed} replicas are being rebuilt from other nodes"))
                    }
                }
            }
            NodeLifecycle::Member => ("down", self.describe_outage(name, state)),
            NodeLifecycle::Draining => {
                ("draining", format!("{moving} replicas have yet to move to other nodes"))
            }
            NodeLifecycle::Leaving => {
                ("leaving", format!("{moving} replicas have yet to move to other nodes"))
            }
            NodeLifecycle::Lost => {
                ("lost", format!("{moving} replicas are being rebuilt on other nodes"))
            }
        };
        let details = [
            state.is_cordoned(name).then(|| "cordoned".to_owned()),
            self.degradation(name).map(|reason| format!("degraded: {reason}")),
            Some(detail).filter(|detail| !detail.is_empty()),
            self.replacement_obstacle(name, state),
        ];
        let detail = details.into_iter().flatten().collect::<Vec<_>>().join("; ");

        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        admin::Node {
            id: name.0.clone(),
            address: member.address.clone(),
            state: word.to_owned(),
            replicas: count(state.numbered().filter(is_on).count()),
            leaders: count(leaders.iter().flatten().filter(|leader| *leader == name).count()),
            zone: member.zone.as_ref().map_or_default(|zone| zone.0.clone()),
            weight: member.weight.0.into(),
            moving: count(moving),
            meta_voter: meta_voters.contains(&member.meta),
            detail,
            release: member.program.as_ref().map_or_default(|it| it.release.clone()),
            newest_version: member.program.as_ref().map_or(1, |program| program.newest),
        }
    }

    pub(super) fn list_nodes(&self) -> ListNodesResponse {
        let Ok(state) = self.state() else { return ListNodesResponse::default() };
        let seen = self.replica_statuses();
        let leader = |(id, _): (ShardId, &Shard)| self.current_leader(&state, id, seen.get(&id.0));
        let leaders: Vec<_> = state.serving().map(leader).collect();
        let meta_voters = self.meta_voters();
        let nodes = state.members.keys();
        ListNodesResponse {
            nodes: nodes.map(|name| self.describe(name, &state, &leaders, &meta_voters)).collect(),
            epoch: state.placement.epoch.0,
            version: state.version,
        }
    }

    pub(super) fn list_shards(&self) -> Vec<admin::Shard> {
        let Ok(state) = self.state() else { return Vec::new() };
        let seen = self.replica_statuses();
        let names = |replicas: &kvstore_core::cluster::Replicas| -> Vec<String> {
            let mut names: Vec<_> = replicas.values().map(|node| node.0.clone()).collect();
            names.sort_unstable();
            // A node that rejoined after losing its data may be listed twice: for its retired
            // replica and for the replacement.
            names.dedup();
            names
        };

        let shard = |(number, (id, shard)): (u32, (ShardId, &Shard))| {
            let status = seen.get(&id.0);
            let mut voters = shard.voters.clone();
            voters.retain(|replica, _| !shard.void.contains(replica));
            let mut replicas = voters.clone();
            replicas.extend(shard.learners.clone());
            admin::Shard {
                id: number,
                leader: self.current_leader(&state, id, status).map_or_default(|node| node.0),
                replicas: names(&replicas),
                voters: names(&voters),
                learners: names(&shard.learners),
                target: state.planned(id).iter().map(|node| node.0.clone()).collect(),
                change: shard
                    .change
                    .as_ref()
                    .map(|change| describe_change(shard, change, status))
                    .or_else(|| state.is_splitting().then(being_split)),
                ..admin::Shard::default()
            }
        };
        (0..).zip(state.serving()).map(shard).collect()
    }
}

/// Describes a shard's replica change and its progress as seen from this node. Only the leader
/// knows a replica's lag. If the leader's log has been compacted, the new replica first receives
/// snapshot files, and then log entries.
fn describe_change(shard: &Shard, change: &ReplicaChange, status: Option<&Status>) -> ShardChange {
    let to = change.add.as_ref();
    let from = change.remove.and_then(|replica| shard.voters.get(&replica));
    let votes = to.is_none_or(|(replica, _)| shard.voters.contains_key(replica));
    let behind = status.and_then(|status| {
        let lag = (*status.lag.get(&to?.0)?)?;
        Some((lag, status.last_index.max(1)))
    });
    let copied = status.and_then(|status| status.copies.get(&to?.0));

    #[expect(clippy::cast_precision_loss, reason = "an approximate fraction for display")]
    let part = |done: u64, of: u64| done.min(of) as f64 / of.max(1) as f64;
    let (entries_behind, progress) = match (behind, copied) {
        (_, Some(copied)) => (0, part(copied.bytes, copied.of)),
        (Some((lag, last)), None) => (lag, part(last.saturating_sub(lag), last)),
        (None, None) => (0, 0.0),
    };

    let step = match (votes, entries_behind) {
        (true, _) => "leaving",
        (false, 0) if behind.is_some() && copied.is_none() => "joining",
        (false, _) => "copying",
    };
    ShardChange {
        from: from.map_or_default(|node| node.0.clone()),
        to: to.map_or_default(|(_, node)| node.0.clone()),
        step: step.to_owned(),
        entries_behind,
        progress,
        seconds_left: copied.and_then(|copied| copied.left).map(|left| left.as_secs_f64()),
    }
}

/// Returns the `ShardChange` status that shows that a resharding is copying a shard.
fn being_split() -> ShardChange {
    ShardChange { step: SPLITTING.to_owned(), ..ShardChange::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kvstore_net::peers::TransferStatus;

    use super::*;

    /// Describes the addition of replica 7 while it is `lag` entries behind a log of 200 entries.
    fn change_with(lag: Option<u64>, copied: Option<TransferStatus>) -> ShardChange {
        let change =
            ReplicaChange { add: Some((7, "n4".into())), remove: Some(1), cancelled: false };
        let shard = Shard { voters: [(1, "n1".into())].into(), ..Shard::default() };
        let status = Status {
            lag: [(7, lag)].into(),
            copies: copied.map(|copied| (7, copied)).into_iter().collect(),
            last_index: 200,
            ..Status::default()
        };
        describe_change(&shard, &change, Some(&status))
    }

    #[test]
    fn progress_follows_the_snapshot_transfer() {
        let copied = TransferStatus { bytes: 250, of: 1_000, left: Some(Duration::from_secs(30)) };
        let change = change_with(None, Some(copied));
        assert_eq!((change.from.as_str(), change.to.as_str()), ("n1", "n4"));
        assert_eq!((change.step.as_str(), change.progress), ("copying", 0.25));
        assert_eq!((change.entries_behind, change.seconds_left), (0, Some(30.0)));
    }

    #[test]
    fn progress_of_a_new_replica_follows_its_log_until_it_joins() {
        let change = change_with(Some(50), None);
        assert_eq!((change.step.as_str(), change.progress), ("copying", 0.75));
        assert_eq!((change.entries_behind, change.seconds_left), (50, None));
        assert_eq!(change_with(Some(0), None).step, "joining");
        let unknown = change_with(None, None);
        assert_eq!((unknown.step.as_str(), unknown.progress), ("copying", 0.0));
    }
}
