//! Liveness under gray failures: while a minority of the nodes is degraded, requests at the other
//! nodes succeed within a bound. While one link is cut, requests at all nodes do. The checks are a
//! phase of every run, and have their own scenarios.

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::Leadership;
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{self, Consistency, put_request};
use kvstore_simulator::seeds::sized_test;
use kvstore_simulator::{
    Cluster, GrayFault, LinkFailure, NodeIndex, Shape, seeds, shape, simulate,
};
use tokio::time::{Instant, sleep};

use super::Check;
use super::client::{Client, Request};
use super::deployment::Deployment;
use super::lifecycle::Operator;
use super::run::eventually;
use super::world::World;

/// The healthy nodes must serve normally again this soon after a fault begins.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

/// The deadline of a request. It is too short for a request that waits for a degraded node.
const LATENCY_MAX: Duration = Duration::from_millis(300);

impl Operator<'_> {
    /// Degrades one node under load, and checks that the other nodes keep serving.
    pub(super) async fn degrade_one(&mut self) -> Check {
        let fault = self.world.pick(&GrayFault::ALL);
        let victims = [self.nemesis.victim()];
        eventually(|| check_healthy(self.cluster).and_then(|()| check_members_known(self.cluster)))
            .await?;

        let recovery = await_recovery(self.client, fault, &victims);
        fault.during(self.cluster, &victims, recovery).await?;

        // Slow the clients down to save CPU time during the stable period.
        let slowdown = self.world.slowdown.replace(20);
        eventually(|| check_healthy(self.cluster)).await?;
        self.world.slowdown.set(slowdown);
        self.world.burst();

        if self.world.one_in(2) {
            Box::pin(self.cut_one_link()).await
        } else {
            Box::pin(self.lose_packets()).await
        }
    }

    /// Makes one node lose a fifth of the packets that it sends under load. `node::jitter`
    /// checks where the leaders go.
    async fn lose_packets(&mut self) -> Check {
        let victim = self.nemesis.victim();
        for peer in healthy_nodes(self.cluster, &[victim]) {
            self.cluster.network.set_packet_loss(victim, peer, 20);
        }

        self.world.count("fault: packet loss");
        self.world.sleep_ms(1_000..5_000).await;
        self.cluster.network.heal();
        eventually(|| check_healthy(self.cluster)).await
    }

    /// Cuts one link under load, and checks that all nodes keep serving.
    async fn cut_one_link(&mut self) -> Check {
        let first = self.nemesis.victim();
        let ends = [first, self.world.pick(&healthy_nodes(self.cluster, &[first]))];
        self.world.pick(&[LinkFailure::Cut, LinkFailure::OneWayCut]).begin(self.cluster, ends);

        self.world.count("cut links");
        let result = await_rerouting(self.client, ends, RECOVERY_MAX).await;
        self.cluster.network.heal();
        result
    }
}

/// Checks that no node is degraded, and that the meta group tolerates a failure.
pub(super) fn check_healthy(cluster: &Cluster) -> Check {
    for (index, running) in cluster.all_running() {
        if let Some(reason) = running.node.degradation() {
            return Err(format!("node {index} is degraded, because {reason}"));
        }
        if running.find_replica(GroupId::META).is_none_or(|meta| meta.voters().len() < 3) {
            return Err("the meta group has too few voters".to_owned());
        }
    }
    Ok(())
}

/// Checks that every node knows the current members. A node whose disk hangs cannot update its
/// cluster state, and would keep comparing itself with nodes that have left.
fn check_members_known(cluster: &Cluster) -> Check {
    let revision = cluster.state().map(|state| state.revision);
    for (index, running) in cluster.all_running() {
        if running.node.meta().state().map(|state| state.revision) != revision {
            return Err(format!("node {index} has an outdated member list"));
        }
    }
    Ok(())
}

/// Returns the leader of every group, including the meta group.
pub(super) fn leaders(cluster: &Cluster) -> Vec<NodeIndex> {
    cluster.groups().chain([GroupId::META]).filter_map(|group| cluster.leader(group)).collect()
}

fn healthy_nodes(cluster: &Cluster, victims: &[NodeIndex]) -> Vec<NodeIndex> {
    cluster.present().into_iter().filter(|node| !victims.contains(node)).collect()
}

/// Sends a request once, without retries.
async fn send<R: Request>(client: &Client<'_>, node: NodeIndex, request: R) -> Check<R::Response> {
    let api = client.deployment.services(node).api;
    let call = Call::within(Caller::OPEN, Some(LATENCY_MAX), api.limits());
    let response = request.clone().send(&api, call).await;
    response.map_err(|error| format!("node {node} failed {request:?}: {error}"))
}

/// Writes and reads one key of every shard through `node`.
pub(super) async fn probe(client: &Client<'_>, node: NodeIndex) -> Check {
    let layout = client.deployment.cluster.state().expect("a node is running").layout();
    let probes = (0..layout.shards).map(async |shard| {
        let mut keys = (0..1_000).map(|number| format!("liveness/{node}-{number}"));
        let key = keys.find(|key| layout.slice_of(key.as_bytes()) == shard).expect("enough keys");
        let content = Some(put_request::Content::Value("1".to_owned()));

        send(client, node, v1::PutRequest { key: key.clone(), content, ..Default::default() })
            .await?;
        // Outlast a throttled leader's time slice, in which both requests could succeed by luck.
        sleep(Duration::from_millis(30)).await;
        send(client, node, v1::GetRequest { key, ..Default::default() }).await
    });
    try_join_all(probes).await.map(drop)
}

/// Checks that the healthy nodes serve, and that `victims` report their fault and lead nothing.
async fn check_serving(client: &Client<'_>, fault: GrayFault, victims: &[NodeIndex]) -> Check {
    let cluster = &client.deployment.cluster;
    try_join_all(healthy_nodes(cluster, victims).into_iter().map(|it| probe(client, it))).await?;

    for &victim in victims {
        let reported = cluster.running(victim).and_then(|running| running.node.degradation());
        if reported != Some(fault.degradation()) || leaders(cluster).contains(&victim) {
            return Err(format!("it reports {reported:?}; leaders are {:?}", leaders(cluster)));
        }
    }
    Ok(())
}

async fn await_recovery(client: &Client<'_>, fault: GrayFault, victims: &[NodeIndex]) -> Check {
    let deadline = Instant::now() + RECOVERY_MAX;
    while let Err(why) = check_serving(client, fault, victims).await {
        if Instant::now() > deadline {
            return Err(format!("{fault:?} on {victims:?}, after {RECOVERY_MAX:?}: {why}"));
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Waits up to `limit` until all nodes serve, and the `ends` of a bad link lead nothing.
pub(super) async fn await_rerouting(
    client: &Client<'_>,
    ends: [NodeIndex; 2],
    limit: Duration,
) -> Check {
    let cluster = &client.deployment.cluster;
    let check = async || {
        if leaders(cluster).iter().any(|leader| ends.contains(leader)) {
            return Err(format!("leaders are {:?}", leaders(cluster)));
        }
        try_join_all(cluster.present().into_iter().map(|node| probe(client, node))).await
    };

    let deadline = Instant::now() + limit;
    while let Err(why) = check().await {
        if Instant::now() >= deadline {
            return Err(format!("bad link between {ends:?}, after {limit:?}: {why}"));
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Runs `scenario` on an idle cluster with three shards and the default timeouts.
fn on_cluster(
    (founders, replication_factor): (usize, u32),
    seed: u64,
    scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check,
) -> Check {
    on_shape(Shape { founders, replication_factor, groups: 3, ..shape() }, seed, scenario)
}

/// Runs `scenario` on an idle cluster whose leaders are balanced.
pub(super) fn on_shape(
    shape: Shape,
    seed: u64,
    scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check,
) -> Check {
    on_configured(shape, seed, |_| (), scenario)
}

/// Like [`on_shape`], but calls `configure` before the nodes start.
pub(super) fn on_configured(
    shape: Shape,
    seed: u64,
    configure: fn(&Cluster),
    scenario: impl AsyncFn(&Client<'_>, &Cluster) -> Check,
) -> Check {
    simulate(seed, async || {
        let history = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
        let shape = Shape { large_memtables: true, ..shape };
        let deployment = Deployment::new(shape, history, seed);
        let world = World::new(seed);
        configure(&deployment.cluster);
        deployment.cluster.start_all().await.expect("empty disks that work");
        world.sleep_ms(8_000..10_000).await;

        let result =
            Box::pin(scenario(&Client::new(&world, &deployment, 0), &deployment.cluster)).await;
        deployment.end().await;
        result
    })
}

/// Degrades the leader of a shard or of the meta group, and with five replicas one more node.
async fn degrade_minority(client: &Client<'_>, cluster: &Cluster, fault: GrayFault) -> Check {
    let before = leaders(cluster);
    let mut victims = vec![before[client.world.pick(&[0, 3])]];
    if cluster.shape.replication_factor == 5 {
        victims.push(client.world.pick(&healthy_nodes(cluster, &victims)));
    }
    let node = client.world.pick(&healthy_nodes(cluster, &victims));
    let grant = v1::GrantLeaseRequest { ttl: 5, ..Default::default() };
    let lease = send(client, node, grant).await?.id;
    let renewal = v1::RenewLeasesRequest { ids: vec![lease] };

    let renew = Box::pin(async {
        loop {
            sleep(Duration::from_secs(1)).await;
            let _ = send(client, node, renewal.clone()).await;
        }
    });
    let serve = Box::pin(async {
        let bound = sleep(RECOVERY_MAX);
        await_recovery(client, fault, &victims).await?;
        bound.await;

        for round in 0..12 {
            sleep(Duration::from_secs(1)).await;
            check_serving(client, fault, &victims).await?;
            check_cluster_wide(client, node, round).await?;
        }
        send(client, node, v1::GetLeaseRequest { id: lease, ..Default::default() }).await.map(drop)
    });
    tokio::select! {
        biased;
        served = fault.during(cluster, &victims, serve) => served?,
        () = renew => {}
    }

    sleep(Duration::from_secs(12)).await;
    if leaders(cluster).iter().any(|leader| victims.contains(leader)) {
        return Err("a leader returned before the stable period ended".to_owned());
    }
    eventually(|| {
        check_healthy(cluster)?;
        let after = leaders(cluster);
        if after.starts_with(&before[..3]) { Ok(()) } else { Err(format!("leaders are {after:?}")) }
    })
    .await?;
    eventually(|| cluster.check_converged()).await
}

/// Checks a cross-shard write, a snapshot read and a change to the cluster state through `node`.
async fn check_cluster_wide(client: &Client<'_>, node: NodeIndex, round: u32) -> Check {
    let entries = (0..8).map(|number| (format!("liveness/batch-{number}"), round.to_string()));
    let batch = v1::BatchPutRequest { entries: entries.collect(), ..Default::default() };
    send(client, node, batch).await?;

    let consistency = Consistency::Snapshot.into();
    send(client, node, v1::RangeRequest { consistency, ..Default::default() }).await?;

    let services = client.deployment.services(node);
    let change = services.node.meta().change(|state| {
        state.settings.moves_max = round + 5;
        Ok(())
    });
    match tokio::time::timeout(LATENCY_MAX, change).await {
        Ok(Ok(())) => Ok(()),
        failure => Err(format!("node {node} failed to change the cluster state: {failure:?}")),
    }
}

/// Twelve consecutive seeds cover every fault on every cluster size.
#[test]
#[ignore = "long"]
fn healthy_majority_serves_beside_a_degraded_minority() {
    const TEST: &str = "liveness::healthy_majority";
    seeds::run_all(TEST, seeds::selected(12, &[]), |seed| {
        let fault = GrayFault::ALL[(seed % 4) as usize];
        let size = [(3, 3), (5, 3), (5, 5)][(seed % 3) as usize];
        let result = on_cluster(size, seed, async |client, cluster| {
            degrade_minority(client, cluster, fault).await
        });
        assert_eq!(result, Ok(()), "{fault:?}, {size:?}: {}", seeds::replay_command(TEST, seed));
    });
}

fn degraded_leader_blocks_requests_only_without_health_monitoring(faults: &[GrayFault]) {
    for &fault in faults {
        let run = || {
            on_cluster((3, 3), 1, async |client, cluster| {
                let victims = &leaders(cluster)[..1];
                fault.during(cluster, victims, await_recovery(client, fault, victims)).await
            })
        };

        assert_eq!(run(), Ok(()));
        let violation = injected_bugs::with(Bug::UnmonitoredHealth, run).expect_err("no recovery");
        assert!(violation.contains("Request"), "{violation}");
    }
}
sized_test!(
    degraded_leader_blocks_requests_only_without_health_monitoring,
    quick = &[GrayFault::HungDisk],
    full = &GrayFault::ALL
);

/// Writes a value of `bytes` to a random shard through `node`, with the clients' default deadline.
pub(super) async fn put(client: &Client<'_>, node: NodeIndex, bytes: usize) -> Check {
    let api = client.deployment.services(node).api;
    let key = format!("patient/{}", client.world.random(0..100));
    let content = Some(put_request::Content::Value(format!("\"{}\"", "x".repeat(bytes))));
    let request = v1::PutRequest { key, content, ..Default::default() };

    let call = Call::within(Caller::OPEN, Some(Duration::from_secs(5)), api.limits());
    request.send(&api, call).await.map(drop).map_err(|error| format!("node {node}: {error}"))
}

/// Checks that a put succeeds at every node.
async fn write_patiently(client: &Client<'_>) -> Check {
    for node in client.deployment.cluster.present() {
        put(client, node, 1).await?;
    }
    Ok(())
}

fn leaders_stay_when_all_nodes_have_the_same_fault(faults: &[GrayFault]) {
    for &fault in faults {
        let result = on_cluster((3, 3), 2, async |client, cluster| {
            let before = leaders(cluster);
            let observe = async |rounds| {
                for _ in 0..rounds {
                    let _ = probe(client, 0).await;
                    sleep(Duration::from_millis(200)).await;
                    check_healthy(cluster)?;
                    let mut replicas =
                        cluster.all_running().into_iter().flat_map(|(_, it)| it.node.replicas());
                    if replicas.any(|replica| replica.lead() != Leadership::Led) {
                        return Err("a node is not ready".to_owned());
                    }
                    if leaders(cluster) != before {
                        return Err(format!("leaders moved: {before:?}, {:?}", leaders(cluster)));
                    }
                }
                Ok(())
            };

            let degraded = async {
                observe(15).await?;
                if fault == GrayFault::FullDisk {
                    return Ok(());
                }
                try_join(observe(25), write_patiently(client)).await.map(drop)
            };

            fault.during(cluster, &cluster.present(), degraded).await?;
            observe(15).await
        });
        assert_eq!(result, Ok(()), "{fault:?}");
    }
}
sized_test!(
    leaders_stay_when_all_nodes_have_the_same_fault,
    quick = &[GrayFault::SlowDisk],
    full = &[GrayFault::SlowDisk, GrayFault::Throttled, GrayFault::FullDisk]
);

#[test]
fn cordoned_node_leads_nothing_until_it_is_uncordoned() {
    let result = on_cluster((3, 3), 3, async |client, cluster| {
        let before = leaders(cluster);
        let node = before[3];
        let name = cluster.name(node);
        let services = client.deployment.services(node);
        let meta = services.node.meta();
        let voters: Vec<_> =
            services.node.replica(GroupId::META).expect("a member").voters().into_iter().collect();

        meta.change(|state| state.cordon(name, &voters)).await.expect("two nodes remain");
        for _ in 0..10 {
            sleep(Duration::from_secs(1)).await;
            assert!(!leaders(cluster).contains(&node));
            probe(client, node).await?;
        }

        meta.change(|state| state.uncordon(name)).await.expect("a member");
        eventually(|| {
            leaders(cluster).starts_with(&before[..3]).then_some(()).ok_or_else(String::new)
        })
        .await
    });
    assert_eq!(result, Ok(()));
}
