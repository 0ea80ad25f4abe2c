//! Without faults, a resharding fails no request, and delays each by less than a second.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{
    BatchGetRequest, BatchPutRequest, Consistency, DeleteRangeRequest, GrantLeaseRequest,
    PutRequest, RangeRequest, RenewLeasesRequest, RevokeLeaseRequest, TxnRequest,
};
use kvstore_simulator::seeds::{run_all, selected};
use kvstore_simulator::{Shape, shape, simulate};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, Request};
use super::super::deployment::Deployment;
use super::super::run::eventually;
use super::super::workloads::requests::{add, batch, keys, put, txn};
use super::super::world::World;
use super::stages::{Resharding, Stage};
use super::{COUNTS, deploy_manual};

const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The number of clients, each of which sends one kind of request.
const KINDS: u32 = 10;

/// Sends requests without retries, and measures their latency.
struct Probe<'a> {
    world: &'a World,
    deployment: &'a Deployment,
    slowest: Cell<Duration>,
}

impl Probe<'_> {
    async fn send<R: Request>(&self, request: R) -> Check<R::Response> {
        let api = self.deployment.services(self.world.pick(&self.deployment.cluster.present())).api;
        let call = Call::within(Caller::OPEN, Some(PAUSE_MAX * 5), api.limits());
        let started = Instant::now();
        let response = request.clone().send(&api, call).await;

        let latency = started.elapsed();
        self.slowest.set(self.slowest.get().max(latency));
        match response {
            Ok(response) if latency < PAUSE_MAX => Ok(response),
            Ok(_) => Err(format!("{request:?} took {latency:?}")),
            Err(error) => Err(format!("{request:?} failed after {latency:?}: {error}")),
        }
    }

    async fn send_kind(&self, kind: u32) -> Check {
        let world = self.world;
        let prefix = format!("{kind}/");
        let keys = keys(&prefix, 4);
        let request_id = world.one_in(2).then(|| world.request_id());
        let consistency = world.pick(&[Consistency::Linearizable, Consistency::Snapshot]).into();

        match kind {
            0 => _ = self.send(PutRequest { request_id, ..put(&world.pick(&keys), 1) }).await?,
            1 => _ = self.send(batch(&keys, 1, request_id)).await?,
            2 => {
                _ = self
                    .send(BatchPutRequest { per_shard: true, ..batch(&keys, 1, request_id) })
                    .await?;
            }
            3 | 4 => {
                let adds = keys[..world.random(1..=4)].iter().map(|key| add(key, 1));
                self.send(TxnRequest { request_id, ..txn(adds) }).await?;
            }
            5 => _ = self.send(BatchGetRequest { keys, consistency }).await?,
            6 => _ = self.send(RangeRequest { consistency, ..Default::default() }).await?,
            7 => {
                self.send(batch(&keys, 1, request_id)).await?;
                self.send(DeleteRangeRequest { prefix: Some(prefix), ..Default::default() })
                    .await?;
            }
            _ => {
                let id = self.send(GrantLeaseRequest { ttl: 60, request_id }).await?.id;
                self.send(PutRequest { lease: Some(id), ..put(&keys[0], 1) }).await?;
                self.send(RenewLeasesRequest { ids: vec![id] }).await?;
                self.send(RevokeLeaseRequest { id }).await?;
            }
        }
        Ok(())
    }

    async fn reshard_under_load(&self) -> Check {
        let Self { world, deployment, .. } = *self;
        let client = Client::new(world, deployment, 0);
        client.send_until_ok(put("first", 1)).await?;

        let load = (0..KINDS).map(async |kind| -> Check {
            while !world.stopping.is_cancelled() {
                self.send_kind(kind).await?;
                world.think(500).await;
            }
            Ok(())
        });
        let operate = async {
            for shards in COUNTS {
                let resharding = Resharding::new(&client, shards).await?;
                resharding.start().await?;

                let bursts = async {
                    resharding.burst_at_each_stage().await;
                    Ok(())
                };
                try_join(resharding.reach(Stage::Switched), bursts).await?;
                eventually(|| deployment.cluster.check_erased()).await?;
            }
            world.stopping.cancel();
            Ok(())
        };
        try_join(try_join_all(load), operate).await.map(drop)
    }
}

#[test]
#[ignore = "long"]
fn switch_pauses_requests_briefly_and_fails_none() {
    let failed = parking_lot::Mutex::new(Vec::new());
    run_all("everything::resharding::pause", selected(3, &[]), |seed| {
        let result = simulate(seed, async || {
            let founders = [3, 5, 1, 4][usize::try_from(seed % 4).expect("it is small")];
            let shape =
                Shape { founders, groups: 4, whole: true, large_memtables: true, ..shape() };
            let history = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
            let deployment = deploy_manual(shape, history, seed);
            deployment.cluster.start_all().await.expect("empty disks that work");

            let world = World::new(seed);
            let probe = Probe { world: &world, deployment: &deployment, slowest: Cell::default() };
            let result = Box::pin(probe.reshard_under_load()).await;
            deployment.end().await;
            result.map(|()| probe.slowest.get())
        });

        match result {
            Ok(slowest) => println!("the slowest request of seed {seed} took {slowest:?}"),
            Err(violation) => {
                println!("seed {seed}: {violation}");
                failed.lock().push(seed);
            }
        }
    });

    let failed = failed.into_inner();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
