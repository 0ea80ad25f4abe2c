//! Full disks. Full followers notify the leaders. Once no quorum has space, the leaders reject puts
//! but accept deletes, including cross-shard deletes. Puts succeed again once there is free space.
//!
//! Under load, this workload only fills disks, and the other workloads check that rejected writes
//! have no effect.

use std::cell::Cell;
use std::time::Duration;

use kvstore_core::error::{Error, Reason};
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::{Consistency, DeleteRangeRequest};
use kvstore_simulator::{Cluster, NodeIndex, Shape, shape, simulate, wait};
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::super::deployment::Deployment;
use super::super::world::World;
use super::requests::{batch, delete, keys, store, txn};
use super::{Profile, Step, Workload};

pub(super) struct FullDisk {
    clients: u32,
    /// Disks fill only once under load, because that can block most writes for seconds.
    has_filled: Cell<bool>,
}

impl FullDisk {
    pub(super) const fn new(clients: u32) -> Self {
        Self { clients, has_filled: Cell::new(false) }
    }
}

/// Returns the nodes that have a replica of the first shard and do not lead it.
fn followers(cluster: &Cluster) -> Vec<NodeIndex> {
    let first = GroupId(cluster.state().expect("a node is running").current_groups().first);
    let holders = cluster.holders(first).into_iter();
    holders.filter(|node| Some(*node) != cluster.leader(first)).collect()
}

/// Returns one key under `prefix` for each shard, in shard order.
fn key_per_shard(cluster: &Cluster, prefix: &str) -> Vec<String> {
    let layout = cluster.state().expect("a node is running").current_groups().layout;
    let candidates = keys(prefix, 100);
    let find = |shard| candidates.iter().find(|key| layout.slice_of(key.as_bytes()) == shard);
    (0..layout.shards).map(|shard| find(shard).expect("enough candidates").clone()).collect()
}

/// Fills the disks of `nodes`, which include a quorum of the first shard, and checks
/// which writes succeed. Returns the error with which a put to that shard was rejected.
async fn check_full(client: &Client<'_>, nodes: &[NodeIndex]) -> Check<Error> {
    let (world, cluster) = (client.world, &client.deployment.cluster);
    let [in_txn, in_range] = ["full-txn/", "full-range/"].map(|it| key_per_shard(cluster, it));
    let (all, probe) = ([&in_txn[..], &in_range].concat(), key_per_shard(cluster, "full-probe/"));
    let read = async || {
        let attempt = async || client.get_many(&all, Consistency::Linearizable).await;
        client.until_ok("a read on a full disk", attempt).await
    };
    client.send_until_ok(batch(&all, 1, Some(world.request_id()))).await?;
    for &node in nodes {
        cluster.set_disk_full(node, true);
    }
    let deadline = Instant::now() + TIMEOUT;
    let rejection = loop {
        match client.send(batch(&probe[..1], 1, None)).await {
            Err(error) if error.reason() == Reason::DiskFull => break error,
            other if Instant::now() > deadline => {
                return Err(format!("nodes {nodes:?} are full, but a put returns {other:?}"));
            }
            _ => world.sleep_ms(100..200).await,
        }
    };

    // The participants accept their deletes, and must abort when the primary rejects its put.
    let deletes = in_txn[1..].iter().map(|key| delete(key));
    let mixed = client.send(txn(deletes.chain([store(&in_txn[0], "2".to_owned())]))).await;
    let found = read().await?;
    if mixed.is_ok() || found.values().filter(|entry| entry.value == "1").count() != all.len() {
        return Err(format!("on a full disk, a Txn with a put returned {mixed:?}: {found:?}"));
    }

    client.send_until_ok(txn(in_txn.iter().map(|key| delete(key)))).await?;
    let (start_key, end_key) = ("full-range/".to_owned(), "full-range0".to_owned());
    client.send_until_ok(DeleteRangeRequest { start_key, end_key, ..Default::default() }).await?;
    let found = read().await?;
    if !found.is_empty() {
        return Err(format!("deletes on a full disk left {found:?}"));
    }

    for &node in nodes {
        cluster.set_disk_full(node, false);
    }
    client.send_until_ok(batch(&all, 3, Some(world.request_id()))).await?;
    Ok(rejection)
}

/// True if `rejection` was caused by a notice from a follower, and not by the leader's own disk.
fn is_from_notice(rejection: &Error) -> bool {
    rejection.message().contains("too few replicas of this shard have space")
}

impl Workload for FullDisk {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 4_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, cluster) = (client.world, &client.deployment.cluster);
            if world.one_in(3) && !self.has_filled.replace(true) {
                let nodes = [(); 2].map(|()| world.pick(&cluster.present()));
                world.count("fault: full disk");
                for node in nodes {
                    cluster.set_disk_full(node, true);
                }
                world.sleep_ms(1_000..1_500).await;
                for node in nodes {
                    cluster.set_disk_full(node, false);
                }
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, cluster) = (client.world, &client.deployment.cluster);
            world.phase.set("full disk");
            if is_from_notice(&check_full(client, &followers(cluster)).await?) {
                world.count("disk-full notice");
            }
            Ok(())
        })
    }
}

#[test]
fn cross_shard_deletes_succeed_on_full_disks() {
    for founders in [1, 3, 5] {
        simulate(1, async || {
            let history = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
            let deployment = Deployment::new(Shape { founders, groups: 3, ..shape() }, history, 1);
            let (world, cluster) = (World::new(1), &deployment.cluster);
            cluster.start_all().await.expect("empty disks that work");
            wait("the cluster has its version", || {
                cluster.state().is_some_and(|it| it.has_version())
            })
            .await;
            let client = Client::new(&world, &deployment, 0);
            check_full(&client, &cluster.present()).await.expect("with all disks full");
            if founders > 1 {
                let rejection =
                    check_full(&client, &followers(cluster)).await.expect("with full followers");
                assert!(is_from_notice(&rejection), "{rejection}");
            }
            assert_eq!(world.record.violation(), None);
            deployment.end().await;
        });
    }
}
