//! Rolling restarts that wait only for the server's readiness rule. A node that is ready must have
//! applied everything that was committed before it returned, and the next node must be free to stop.
//! The checks are a phase of every run, and have their own scenarios.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use kvstore_api::ClusterAdmin as _;
use kvstore_core::types::ShardId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::seeds::{run_all, selected};
use kvstore_simulator::{Cluster, NodeIndex, Shape, shape};
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::{Client, TIMEOUT};
use super::lifecycle::Operator;
use super::liveness::{check_healthy, on_shape, probe};
use super::run::eventually;

/// Writes must succeed this soon after a node has stopped.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

/// The duration of a throttled snapshot transfer in the scenarios.
const TRANSFER_TIME: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A log index for each group.
type Indexes = BTreeMap<GroupId, u64>;

impl Operator<'_> {
    /// Restarts three nodes in turn under load. The first is down until it needs snapshots.
    pub(super) async fn restart_in_turn(&mut self) -> Check {
        let cluster = self.cluster;
        eventually(|| check_healthy(cluster)).await?;
        cluster.network.slow_down_transfers(Duration::from_millis(self.world.random(500..1_500)));
        // Slow the clients down to save CPU time during the transfers.
        let slowdown = self.world.slowdown.replace(10);

        let mut nodes = cluster.present();
        for turn in 0..3 {
            let node = nodes.remove(self.world.random(0..nodes.len()));
            cluster.crash(node, self.world.one_in(2));
            // In etcd mode, the model must know every write, so only the workloads write.
            if cluster.shape.etcd {
                self.world.burst();
                self.world.sleep_ms(500..1_000).await;
            } else {
                await_writes(self.client, node).await?;
            }
            if turn == 0 {
                purge_logs(cluster).await?;
            }

            let committed = committed_indexes(cluster);
            self.nemesis.start(node).await;
            await_ready(self.client, node, &committed).await?;
        }

        cluster.network.slow_down_transfers(Duration::ZERO);
        self.world.slowdown.set(slowdown);
        Ok(())
    }
}

/// Returns the highest index that any running replica has applied.
pub(super) fn committed_indexes(cluster: &Cluster) -> Indexes {
    let running = cluster.all_running();
    let highest = |group| {
        let replicas = running.iter().filter_map(|(_, node)| node.find_replica(group));
        Some((group, replicas.map(|replica| replica.applied_index()).max()?))
    };
    cluster.groups().chain([GroupId::META]).filter_map(highest).collect()
}

fn check_ready(client: &Client<'_>, node: NodeIndex) -> Check {
    let services = client.deployment.services(node);
    let state = services.node.meta().state().ok_or("the cluster state is not loaded")?;
    let why = services.readiness.why_not_ready(&services.node, &state);
    why.map_or(Ok(()), |why| Err(format!("node {node} is not ready: {why}")))
}

/// Waits until `node` is ready, and checks that its voters have then applied `committed`.
pub(super) async fn await_ready(
    client: &Client<'_>,
    node: NodeIndex,
    committed: &Indexes,
) -> Check {
    eventually(|| check_ready(client, node)).await?;

    let local = client.deployment.services(node).node;
    let state = local.meta().state().expect("the node is ready");
    for (&group, &index) in committed {
        let Some(replica) = local.replica(group) else { continue };
        let mut voting = state.serving().filter(|(_, shard)| shard.votes_on(local.name()));
        let is_needed = voting.any(|(id, _)| id == ShardId(group.0))
            || group == GroupId::META && replica.status().leader.is_some();

        let applied = replica.applied_index();
        if is_needed && applied < index {
            return Err(format!(
                "node {node} is ready with {applied} of {index} entries of {group}"
            ));
        }
    }
    Ok(())
}

/// Waits until every shard has committed a write without the node `absent`.
async fn await_writes(client: &Client<'_>, absent: NodeIndex) -> Check {
    let mut others = client.deployment.cluster.present();
    others.retain(|node| *node != absent);

    let deadline = Instant::now() + RECOVERY_MAX;
    while let Err(why) = probe(client, others[0]).await {
        if Instant::now() > deadline {
            return Err(format!("writes stall without node {absent}: {why}"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Compacts the logs of the replicas that have a leader, so that the other replicas need snapshots.
async fn purge_logs(cluster: &Cluster) -> Check {
    let committed = committed_indexes(cluster);
    let running = cluster.all_running();
    let mut replicas: Vec<_> = running.iter().flat_map(|(_, it)| it.node.replicas()).collect();
    replicas.retain(|replica| replica.status().leader.is_some());

    // A leader postpones a purge while it is trying to send the entries to a follower.
    let deadline = Instant::now() + TIMEOUT;
    while !replicas.is_empty() {
        if Instant::now() > deadline {
            return Err(format!("the log of {} is not purged", replicas[0].group()));
        }

        for replica in &replicas {
            if Some(&replica.status().snapshot_index) < committed.get(&replica.group()) {
                replica.snapshot().await;
            }
            replica.purge(0).await;
        }
        sleep(POLL_INTERVAL).await;
        replicas
            .retain(|replica| replica.purged_index() < committed.get(&replica.group()).copied());
    }
    Ok(())
}

/// Runs `scenario` on ready nodes whose transfers are throttled. The cluster has version 7, as during
/// an upgrade from release 0.7.0. With `bug`, the scenario must fail with the given symptom.
fn run_scenario(
    founders: usize,
    bug: Option<(Bug, &str)>,
    scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check + Sync,
) {
    run_all("everything::rolling_restart", selected(1, &[]), |seed| {
        let run = || {
            let shape = Shape { founders, groups: 2, version_max: Some(7), ..shape() };
            on_shape(shape, seed, async |client, cluster| {
                await_all_ready(client, &Indexes::new()).await?;
                cluster.network.slow_down_transfers(TRANSFER_TIME);
                Box::pin(scenario(client, cluster)).await
            })
        };

        assert_eq!(run(), Ok(()), "seed {seed}");
        if let Some((bug, symptom)) = bug {
            let result = injected_bugs::with(bug, run);
            assert!(
                result.as_ref().is_err_and(|why| why.contains(symptom)),
                "seed {seed}: {result:?}"
            );
        }
    });
}

const READY_EARLY: Option<(Bug, &str)> = Some((Bug::ReadyBeforeCatchUp, "is ready with"));

async fn await_all_ready(client: &Client<'_>, committed: &Indexes) -> Check {
    let nodes = client.deployment.cluster.present().into_iter();
    try_join_all(nodes.map(|node| await_ready(client, node, committed))).await.map(drop)
}

/// Writes without the node `absent` until it needs snapshots.
async fn leave_behind(client: &Client<'_>, absent: NodeIndex) -> Check<Indexes> {
    let cluster = &client.deployment.cluster;
    await_writes(client, absent).await?;
    sleep(cluster.shape.election_timeout * 6).await;
    purge_logs(cluster).await?;
    Ok(committed_indexes(cluster))
}

async fn start(cluster: &Cluster, node: NodeIndex) -> Check {
    cluster.start(node).await.map_err(|error| error.to_string())
}

/// Runs `work` under sustained writes through node 0, and fails if one of `serving` is ever unready.
async fn while_serving(
    client: &Client<'_>,
    serving: &[NodeIndex],
    work: impl Future<Output = Check>,
) -> Check {
    let serve = Box::pin(async {
        loop {
            // A write may fail while its leader moves.
            let _ = probe(client, 0).await;
            sleep(POLL_INTERVAL).await;
            if let Err(why) = serving.iter().try_for_each(|node| check_ready(client, *node)) {
                return why;
            }
        }
    });

    tokio::select! {
        biased;
        why = serve => Err(why),
        result = Box::pin(work) => result,
    }
}

/// Checks that a survey from each node finds lagging voters only on `host`, in `count` shards.
async fn check_survey(client: &Client<'_>, host: NodeIndex, count: usize) -> Check {
    let cluster = &client.deployment.cluster;
    for node in cluster.present() {
        let services = client.deployment.services(node);
        let lagging = services.member.lag_surveyor().survey(&services.node).await;
        let shards = lagging.iter().filter(|(group, _)| *group != GroupId::META).count();
        if shards != count || lagging.iter().any(|(_, name)| name != cluster.name(host)) {
            return Err(format!("node {node} finds that {lagging:?} lag"));
        }
    }
    Ok(())
}

#[test]
fn node_becomes_ready_after_its_snapshots_under_sustained_writes() {
    run_scenario(3, READY_EARLY, async |client, cluster| {
        cluster.crash(2, true);
        let committed = leave_behind(client, 2).await?;
        cluster.network.slow_down_transfers(Duration::from_secs(5));
        // With this delay, the node is always several entries behind.
        for peer in [0, 1] {
            cluster.network.set_delay(peer, 2, Duration::from_millis(300));
        }

        start(cluster, 2).await?;
        while_serving(client, &[0, 1], await_ready(client, 2, &committed)).await?;
        while_serving(client, &[0, 1, 2], check_survey(client, 2, 0)).await
    });
}

#[test]
fn node_that_was_cut_off_catches_up_before_it_is_ready() {
    run_scenario(3, READY_EARLY, async |client, cluster| {
        // The node's readiness is not checked in the meantime, as in a frozen process.
        cluster.network.isolate(2);
        let committed = leave_behind(client, 2).await?;
        cluster.network.heal();

        sleep(Duration::from_secs(3)).await;
        await_ready(client, 2, &committed).await
    });
}

#[test]
fn all_nodes_become_ready_after_a_full_restart() {
    run_scenario(3, None, async |client, cluster| {
        cluster.crash(2, false);
        let committed = leave_behind(client, 2).await?;
        cluster.crash(0, false);
        cluster.crash(1, false);

        // The first quorum includes the node that needs snapshots.
        start(cluster, 2).await?;
        start(cluster, 0).await?;
        await_ready(client, 2, &committed).await?;
        await_ready(client, 0, &committed).await?;
        await_writes(client, 1).await?;

        start(cluster, 1).await?;
        await_all_ready(client, &committed).await
    });
}

#[test]
fn throttle_ends_when_the_quorum_depends_on_a_running_transfer() {
    run_scenario(3, Some((Bug::ThrottledQuorum, "writes stall")), async |client, cluster| {
        cluster.crash(2, true);
        leave_behind(client, 2).await?;
        cluster.network.slow_down_transfers(TRANSFER_TIME * 3);
        start(cluster, 2).await?;
        sleep(Duration::from_secs(3)).await;
        check_survey(client, 2, 2).await?;

        let follower = 1 - cluster.leader(GroupId(0)).ok_or("no leader")?;
        cluster.crash(follower, false);
        await_writes(client, follower).await
    });
}

#[test]
fn nodes_stay_ready_during_replica_moves_and_a_brief_lag() {
    run_scenario(5, None, async |client, cluster| {
        cluster.network.slow_down_transfers(Duration::from_secs(5));
        let disturb = async {
            let drained = cluster.holders(GroupId(0))[2];
            cluster.network.isolate(drained);
            sleep(cluster.shape.election_timeout).await;
            cluster.network.heal();

            purge_logs(cluster).await?;
            let drain = async || {
                client.deployment.services(0).member.drain(cluster.name(drained).clone()).await
            };
            client.until_ok("the drain", drain).await?;
            eventually(|| cluster.check_converged()).await?;

            assert!(!cluster.holders(GroupId(0)).contains(&drained));
            check_survey(client, drained, 0).await
        };
        while_serving(client, &cluster.present(), disturb).await
    });
}
