//! Checks that no layer above Raft prolongs a failover: while a killed leader is replaced, every
//! surviving node completes each kind of call on the first attempt. Clients therefore need neither a
//! backoff nor a new ring to reach the new leader. The exception is a snapshot whose view was on the
//! killed node, which must fail promptly and succeed when retried. All durations are in virtual time.

use std::time::Duration;

use futures::future::{join, try_join_all};
use kvstore_api::Api;
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_core::error::{Kind, Result};
use kvstore_db::raft::types::GroupId;
use kvstore_net::proto::v1::{self, Consistency, put_request};
use kvstore_simulator::{NodeIndex, Shape, seeds, shape};
use tokio::time::Instant;

use super::Check;
use super::client::Client;
use super::liveness::on_configured;

/// The longest time that an operation may take.
const LATENCY_MAX: Duration = Duration::from_millis(500);

/// How long the operations repeat. The leader is killed in the first half of this time.
const LOAD_MS: u64 = 200;

#[derive(Debug, Clone, Copy)]
enum Operation {
    WatchedPut,
    BatchGet,
    CrossShardBatch,
    Range(Consistency),
    LeaseRenewal,
}

/// Sends operations to one node.
struct Prober<'a> {
    client: &'a Client<'a>,
    node: NodeIndex,
    api: Api,
}

impl Prober<'_> {
    fn call(&self) -> Call {
        Call::within(Caller::OPEN, None, self.api.limits())
    }

    /// Returns a new request id. The client libraries send one with every write.
    fn request_id(&self) -> String {
        self.client.world.random(0..u64::MAX).to_string()
    }

    /// Returns one key of each shard, in shard order.
    fn keys(&self, operation: Operation) -> Vec<String> {
        let layout = self.client.deployment.cluster.state().expect("a node is running").layout();
        let key_of = |shard| {
            let mut keys = (0..1_000).map(|number| format!("{operation:?}-{}-{number}", self.node));
            keys.find(|key| layout.slice_of(key.as_bytes()) == shard).expect("enough keys")
        };
        (0..layout.shards).map(key_of).collect()
    }

    async fn run(&self, operation: Operation) -> Result<()> {
        let keys = self.keys(operation);
        let request_id = Some(self.request_id());
        match operation {
            Operation::WatchedPut => {
                let key = keys[0].clone();
                let content = Some(put_request::Content::Value("1".to_owned()));
                let put = v1::PutRequest { key, content, request_id, ..Default::default() };
                let mut poll = v1::PollRequest { keys, ..Default::default() };

                poll.token = self.api.poll(poll.clone(), self.call()).await?.token;
                let (polled, stored) =
                    join(self.api.poll(poll, self.call()), self.api.put(put, self.call())).await;
                stored?;
                assert_eq!(polled?.events.len(), 1);
            }
            Operation::BatchGet => {
                let request = v1::BatchGetRequest { keys, ..Default::default() };
                self.api.batch_get(request, self.call()).await?;
            }
            Operation::CrossShardBatch => {
                let entries = keys.into_iter().map(|key| (key, "1".to_owned())).collect();
                let request = v1::BatchPutRequest { entries, request_id, ..Default::default() };
                self.api.batch_put(request, self.call()).await?;
            }
            Operation::Range(consistency) => {
                let mut request = v1::RangeRequest::default();
                request.set_consistency(consistency);

                let mut page = self.api.range(request.clone(), self.call()).await;
                let is_retryable = page.as_ref().is_err_and(|it| it.kind() == Kind::Unavailable);
                if consistency == Consistency::Snapshot && is_retryable {
                    page = self.api.range(request, self.call()).await;
                }
                page?;
            }
            Operation::LeaseRenewal => {
                let grant = v1::GrantLeaseRequest { ttl: 10, request_id };
                let ids = vec![self.api.grant_lease(grant, self.call()).await?.id];
                self.api.renew_leases(v1::RenewLeasesRequest { ids }, self.call()).await?;
            }
        }
        Ok(())
    }

    /// Repeats `operation` for [`LOAD_MS`], and returns its longest latency.
    async fn repeat(&self, operation: Operation) -> Check<Duration> {
        let end = Instant::now() + Duration::from_millis(LOAD_MS);
        let mut longest = Duration::ZERO;
        while Instant::now() < end {
            let started = Instant::now();
            let result = Box::pin(self.run(operation)).await;
            result.map_err(|error| format!("node {} failed {operation:?}: {error}", self.node))?;

            longest = longest.max(started.elapsed());
            self.client.world.sleep_ms(1..20).await;
        }
        Ok(longest)
    }
}

/// Kills the first shard's leader while all other nodes serve `operations`.
async fn kill_under_load(client: &Client<'_>, operations: &[Operation]) -> Check {
    let cluster = &client.deployment.cluster;
    let victim = cluster.leader(GroupId(0)).expect("a leader");
    let survivors = cluster.present().into_iter().filter(|node| *node != victim);
    let prober = |node| Prober { client, node, api: client.deployment.services(node).api };
    let probers: Vec<_> = survivors.map(prober).collect();

    let load = operations.iter().map(async |&operation| {
        let latencies = try_join_all(probers.iter().map(|it| it.repeat(operation))).await?;
        let report = format!("{operation:?} took up to {latencies:?} at the surviving nodes");
        println!("{report}");
        if latencies.iter().all(|latency| *latency <= LATENCY_MAX) { Ok(()) } else { Err(report) }
    });
    let kill = async {
        client.world.sleep_ms(0..LOAD_MS / 2).await;
        cluster.crash(victim, true);
    };
    join(try_join_all(load), kill).await.0.map(drop)
}

/// Uses five nodes, so that two nodes have no replica of each shard.
fn assert_prompt(operations: &[Operation], pinned_seeds: &[u64]) {
    for seed in seeds::selected(1, pinned_seeds) {
        let shape = Shape { founders: 5, groups: 3, ..shape() };
        let result = on_configured(
            shape,
            seed,
            |cluster| cluster.enable_crash_hints(&[]),
            async |client, _| kill_under_load(client, operations).await,
        );
        assert_eq!(result, Ok(()), "KVSTORE_SIM_SEED={seed}");
    }
}

#[test]
fn calls_reach_the_new_leader_within_half_a_second() {
    let operations = [
        Operation::WatchedPut,
        Operation::BatchGet,
        Operation::CrossShardBatch,
        Operation::Range(Consistency::Linearizable),
        Operation::LeaseRenewal,
    ];
    assert_prompt(&operations, &[]);
}

#[test]
fn snapshots_reach_the_new_leader_within_half_a_second() {
    // The killed node holds a view with seed 1, and a write barrier with seed 4.
    assert_prompt(&[Operation::WatchedPut, Operation::Range(Consistency::Snapshot)], &[1, 4]);
}
