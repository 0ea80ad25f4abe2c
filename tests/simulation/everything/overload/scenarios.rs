//! Large writes and reads on narrow links, with the default timeouts. Sizes and rates are scaled down
//! together, which keeps the durations. All durations are in virtual time.

use std::time::Duration;

use futures::future::{join_all, try_join, try_join_all};
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_core::error::{Reason, Result};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::LogLimits;
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1;
use kvstore_simulator::{NodeIndex, Shape, seeds, shape, simulate};
use tokio::time::{Instant, sleep};

use super::super::Check;
use super::super::client::Request;
use super::super::deployment::Deployment;
use super::{await_recovery, check_amplification, limit_bandwidth, put, raw_put, total_sent};

const MB: usize = 1_000_000;
const SECOND: Duration = Duration::from_secs(1);

fn on_cluster(shape: Shape, scenario: impl AsyncFn(&Deployment) -> Check) -> Check {
    let shape = Shape {
        limits: LogLimits { snapshot_bytes: 1 << 30, log_bytes: 1 << 30 },
        segment_bytes: 4 << 20,
        cache_bytes: 16 << 20,
        large_memtables: true,
        ..shape
    };

    seeds::selected(1, &[]).into_iter().try_for_each(|seed| {
        simulate(seed, async || {
            let history = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
            let deployment = Deployment::new(shape.clone(), history, seed);
            deployment.cluster.start_all().await.expect("empty disks that work");
            // Let the leaders move to their preferred nodes.
            sleep(SECOND * 10).await;

            let result = Box::pin(scenario(&deployment)).await;
            deployment.end().await;
            result.map_err(|violation| format!("seed {seed}: {violation}"))
        })
    })
}

async fn send<R: Request>(
    deployment: &Deployment,
    node: NodeIndex,
    request: R,
    timeout: Duration,
) -> Check<R::Response> {
    let api = deployment.services(node).api;
    let call = Call::within(Caller::OPEN, Some(timeout), api.limits());
    let response = request.clone().send(&api, call).await;
    response.map_err(|error| format!("node {node} failed {request:?}: {error}"))
}

/// Atomically stores eight values with a total size of `bytes`.
async fn batch(
    deployment: &Deployment,
    node: NodeIndex,
    prefix: usize,
    bytes: usize,
    timeout: Duration,
) -> Result<u32> {
    let puts = (0..8).map(|number| raw_put(&format!("{prefix}/{number}"), bytes / 8));
    let entries = puts.map(|put| (put.key, put.value)).collect();
    deployment.services(node).router.put_all(entries, None, None, Instant::now() + timeout)?.await
}

/// Writes one batch that takes 10 s to replicate, at the node `offset` places after the leader.
fn one_large_write(offset: usize, queue_delay: Duration) -> Check {
    on_cluster(shape(), async |deployment| {
        let cluster = &deployment.cluster;
        let leader = cluster.leader(GroupId(0)).expect("an idle cluster has a leader");
        let term = || deployment.services(leader).node.status()[0].term;
        let term_before = term();
        let sent_before = cluster.network.sent_bytes(leader);
        limit_bandwidth(cluster, 400_000);
        cluster.network.set_queue_delay(queue_delay);

        let written = batch(deployment, (leader + offset) % 3, 0, 2 * MB, SECOND * 20).await;
        await_recovery(deployment).await?;
        check_amplification(cluster.network.sent_bytes(leader) - sent_before, 2 * MB, 3)?;
        if term() != term_before {
            return Err("the write caused an election".to_owned());
        }
        written.map(drop).map_err(|error| error.to_string())
    })
}

#[test]
fn write_that_outlasts_every_timeout_is_sent_once() {
    assert_eq!(one_large_write(0, SECOND / 20), Ok(()));
    assert_eq!(one_large_write(1, SECOND / 20), Ok(()));

    let result = injected_bugs::with(Bug::FixedTransferTimeout, || one_large_write(0, SECOND / 20));
    assert!(result.as_ref().is_err_and(|why| why.contains("overload")), "{result:?}");
}

#[test]
fn deep_queue_does_not_depose_the_leader() {
    let run = || one_large_write(0, SECOND * 9 / 10);
    assert_eq!(run(), Ok(()));

    let result = injected_bugs::with(Bug::IgnoredLateHeartbeat, run);
    assert!(result.as_ref().is_err_and(|why| why.contains("election")), "{result:?}");
}

/// Twelve clients each write a batch that takes 0.6 s to replicate, while others keep a lease.
fn burst(groups: u32) -> Check {
    const BATCH_BYTES: usize = 2_200_000;

    on_cluster(Shape { groups, ..shape() }, async |deployment| {
        let grant = v1::GrantLeaseRequest { ttl: 3, ..Default::default() };
        let lease = send(deployment, 0, grant, SECOND).await?.id;
        limit_bandwidth(&deployment.cluster, 7_500_000);

        let small_clients = (0..3).map(async |node| {
            for _ in 0..8 {
                sleep(SECOND / 5).await;
                let renewal = v1::RenewLeasesRequest { ids: vec![lease] };
                send(deployment, node, renewal, SECOND * 2).await?;
                let written = put(deployment, node, raw_put("small", 10), SECOND * 2).await;
                written.map_err(|error| format!("a small put failed: {error}"))?;
                let read = v1::GetLeaseRequest { id: lease, ..Default::default() };
                send(deployment, node, read, SECOND * 2).await?;
            }
            Ok::<_, String>(())
        });
        let batches = (0..12).map(|it| batch(deployment, it % 3, it, BATCH_BYTES, SECOND * 5));
        let batches = async { Ok(join_all(batches).await) };
        let (results, _) = try_join(batches, try_join_all(small_clients)).await?;

        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        if errors.len() > 8 || errors.iter().any(|error| error.reason() != Reason::Overloaded) {
            return Err(format!("{} batches failed: {errors:?}", errors.len()));
        }
        await_recovery(deployment).await?;
        check_amplification(total_sent(&deployment.cluster), 12 * BATCH_BYTES, 4)
    })
}

#[test]
fn burst_has_known_outcomes_and_spares_small_requests() {
    assert_eq!(burst(1), Ok(()));
    injected_bugs::with(Bug::UnlimitedWriteWindow, || burst(1)).expect_err("deadlines pass");
}

#[test]
fn burst_of_cross_shard_batches_has_known_outcomes() {
    assert_eq!(burst(4), Ok(()));
}

#[test]
fn slow_cross_shard_batch_is_not_aborted_as_an_orphan() {
    let result = on_cluster(Shape { groups: 4, ..shape() }, async |deployment| {
        limit_bandwidth(&deployment.cluster, 200_000);

        batch(deployment, 0, 0, 2 * MB, SECOND * 60).await.map_err(|error| error.to_string())?;
        check_amplification(total_sent(&deployment.cluster), 2 * MB, 4)
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn slow_response_to_a_forwarded_read_is_sent_once() {
    let run = || {
        on_cluster(Shape { founders: 4, ..shape() }, async |deployment| {
            let cluster = &deployment.cluster;
            let holders = cluster.holders(GroupId(0));
            let reader = (0..4).find(|node| !holders.contains(node)).expect("only three replicas");
            put(deployment, reader, raw_put("large", MB), SECOND).await.expect("a fast network");
            let sent_before = total_sent(cluster);
            limit_bandwidth(cluster, 200_000);

            let get = v1::GetRequest { key: "large".to_owned(), ..Default::default() };
            send(deployment, reader, get, SECOND * 8).await?;
            check_amplification(total_sent(cluster) - sent_before, MB, 2)
        })
    };

    assert_eq!(run(), Ok(()));
    injected_bugs::with(Bug::FixedTransferTimeout, run).expect_err("each attempt is abandoned");
}
