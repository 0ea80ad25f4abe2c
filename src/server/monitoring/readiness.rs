//! Derives a member's health report and shard metrics from the state of its replicas.
//! `api/readiness` decides whether the member is ready.

use std::collections::BTreeMap;

use kvstore_api::readiness::{no_majority, why_degraded};
use kvstore_core::cluster::ClusterState;
use kvstore_core::telemetry::{ComponentHealth, Status};
use kvstore_core::types::ShardId;
use kvstore_db::node::Node;
use kvstore_db::raft::types::GroupId;
use kvstore_db::raft::{self, Leadership, Replica};

/// The component name of the meta group in the node's health report.
pub(super) const META: &str = "meta group";

/// Maximum number of unapplied log entries for a replica to count as healthy. The limit is higher
/// than the backlog that load alone causes, and low enough that the entries are applied within a
/// second.
pub(super) const APPLY_LAG_MAX: u64 = 10_000;

/// Counts the shards on `node` by state. Each shard is exactly one of `led`, `leaderless`, `behind`
/// and `failed`. It may also be at risk (one more failure would lose its quorum), moving, or
/// quiesced (`asleep`). Only replicas for which `counts` is true are included.
pub(super) fn by_state(node: &Node, counts: fn(&Replica) -> bool) -> Vec<(&'static str, usize)> {
    let [mut led, mut leaderless, mut behind, mut failed] = [0; 4];
    let [mut at_risk, mut moving, mut asleep] = [0; 3];
    let state = node.meta().state();
    for replica in node.replicas().into_iter().filter(|replica| counts(replica)) {
        let id = ShardId(replica.group().0);
        let place = state.as_ref().and_then(|state| state.shard(id));
        if state.is_some() && place.is_none() {
            // The shard is retired, and loses its leader while its replicas are erased.
            continue;
        }
        moving += usize::from(place.is_some_and(|place| place.change.is_some()));

        let status = replica.status();
        let count = match (status.failed.is_some(), status.leader.is_some(), lag(&status)) {
            (true, _, _) => &mut failed,
            (_, false, _) => &mut leaderless,
            (_, _, lag) if lag > APPLY_LAG_MAX => &mut behind,
            _ => &mut led,
        };
        *count += 1;
        asleep += usize::from(replica.is_asleep());
        at_risk += usize::from(status.leader.is_some() && replica.is_at_risk());
    }

    vec![
        ("led", led),
        ("leaderless", leaderless),
        ("behind", behind),
        ("failed", failed),
        ("at_risk", at_risk),
        ("moving", moving),
        ("asleep", asleep),
    ]
}

/// Returns the health of every shard on `node`, by name, and of the meta group. A withdrawn node
/// reports only the reason, because its view of the shards may be outdated.
pub fn health(node: &Node, state: &ClusterState) -> ComponentHealth {
    if let Some(why) = why_degraded(node) {
        return ComponentHealth::new(Status::OutOfService).detail("reason", why);
    }

    // A target of a resharding serves no clients, so its election or backlog does not count.
    let replicas = state.serving().filter_map(|(id, _)| node.replica(GroupId(id.0)));
    let shards =
        replicas.map(|replica| (ShardId(replica.group().0).to_string(), replica_health(&replica)));
    let meta = node.replica(GroupId::META).map(|replica| replica_health(&replica));
    let meta = meta.map(|health| (META.to_owned(), health));

    let damaged = state.serving().filter(|(id, _)| node.does_without(GroupId(id.0)));
    let damaged = damaged.map(|(id, _)| {
        let health = ComponentHealth::new(Status::Down);
        (
            id.to_string(),
            health
                .detail("reason", "the replica is corrupt; run `kvstore status` to find the file"),
        )
    });
    ComponentHealth::composite(shards.chain(meta).chain(damaged).collect::<BTreeMap<_, _>>())
}

/// Returns the health of a group on this node.
fn replica_health(replica: &Replica) -> ComponentHealth {
    let health = shard_health(replica.status());
    match replica.lead() {
        Leadership::Missing(nodes) => health.detail("reason", no_majority(&nodes)),
        Leadership::Electing => health.detail("reason", "no leader at the moment"),
        Leadership::Led => health,
    }
}

/// Returns the number of log entries that are not applied yet.
pub(super) const fn lag(status: &raft::Status) -> u64 {
    status.last_index.saturating_sub(status.applied_index)
}

fn shard_health(status: raft::Status) -> ComponentHealth {
    let lag = lag(&status);
    let how = if status.failed.is_some() || status.leader.is_none() {
        Status::Down
    } else if lag > APPLY_LAG_MAX {
        Status::OutOfService
    } else {
        Status::Up
    };

    let mut health = ComponentHealth::new(how)
        .detail("role", if status.leads && status.leader.is_some() { "leader" } else { "follower" })
        .detail("term", status.term)
        .detail("lastIndex", status.last_index)
        .detail("appliedIndex", status.applied_index);
    if how == Status::OutOfService {
        health = health.detail("reason", format!("{lag} log entries are not applied yet"));
    }
    if let Some(leader) = status.leader {
        health = health.detail("leader", leader.0);
    }
    if let Some(why) = status.failed {
        health = health.detail("error", why);
    }
    health
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::NodeName;

    use super::*;

    #[test]
    fn a_replica_that_has_much_to_apply_is_not_ready() {
        let status = |applied_index, leader: bool| raft::Status {
            group: GroupId(3),
            leader: leader.then(|| NodeName("n2".to_owned())),
            leads: false,
            term: 7,
            replicas: BTreeMap::new(),
            lag: BTreeMap::new(),
            last_index: 50_000,
            applied_index,
            snapshot_index: 0,
            copies: BTreeMap::new(),
            failed: None,
        };
        let health = |status| shard_health(status).status;
        assert_eq!(health(status(50_000, true)), Status::Up);
        assert_eq!(health(status(50_000 - APPLY_LAG_MAX, true)), Status::Up);
        assert_eq!(health(status(50_000 - APPLY_LAG_MAX - 1, true)), Status::OutOfService);
        assert_eq!(health(status(0, false)), Status::Down);
        let failed = raft::Status { failed: Some("a disk".to_owned()), ..status(50_000, true) };
        assert_eq!(shard_health(failed).details["error"], "a disk");
    }
}
