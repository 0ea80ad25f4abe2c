//! Overload on narrow links. Once an overload ends, the cluster must recover unaided, and the bytes
//! that it sends must stay proportional to the bytes that clients write. The check is a phase of every
//! run, and `scenarios` has the cases that need a particular network.

mod scenarios;

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kvstore_core::error::Result;
use kvstore_core::types::{Key, Value, Version};
use kvstore_db::router::Put;
use kvstore_simulator::{Cluster, NodeIndex};
use tokio::time::{Instant, sleep};

use super::Check;
use super::deployment::Deployment;
use super::lifecycle::Operator;

/// Small writes must be fast again this soon after the last large write has returned.
const RECOVERY_MAX: Duration = Duration::from_secs(15);

impl Operator<'_> {
    /// Limits every node's bandwidth under load, and writes values that each take several election
    /// timeouts to replicate.
    pub(super) async fn overload(&mut self) -> Check {
        const WRITES: usize = 4;
        const VALUE_BYTES: usize = 400_000;

        let deployment = self.client.deployment;
        let slowdown = self.world.slowdown.replace(20);
        limit_bandwidth(self.cluster, self.world.random(500_000..1_000_000));
        let sent_before = total_sent(self.cluster);

        // The failing condition replicates a value without adding it to the other workloads' reads.
        let writes = (0..WRITES).map(|_| {
            let key = format!("overload/{}", self.world.unique());
            let write = Put { if_version: Some(Version(1)), ..raw_put(&key, VALUE_BYTES) };
            let timeout = Duration::from_millis(self.world.random(500..5_000));
            put(deployment, self.world.pick(&self.cluster.present()), write, timeout)
        });
        join_all(writes).await;
        await_recovery(deployment).await?;

        // A value is forwarded once and replicated twice. The rest covers the other workloads.
        check_amplification(total_sent(self.cluster) - sent_before, WRITES * VALUE_BYTES, 8)?;
        self.cluster.network.heal();
        self.world.slowdown.set(slowdown);
        self.world.burst();
        Ok(())
    }
}

fn limit_bandwidth(cluster: &Cluster, bytes_per_second: u64) {
    for node in cluster.present() {
        cluster.network.set_bandwidth(node, Some(bytes_per_second));
    }
}

fn total_sent(cluster: &Cluster) -> u64 {
    cluster.present().into_iter().map(|node| cluster.network.sent_bytes(node)).sum()
}

fn check_amplification(sent: u64, written: usize, factor_max: u64) -> Check {
    if sent > factor_max * written as u64 {
        return Err(format!("the overload of {written} bytes made the nodes send {sent} bytes"));
    }
    Ok(())
}

fn raw_put(key: &str, bytes: usize) -> Put {
    let key = Key::new(key.to_owned()).expect("a short key");
    let value = Value::Raw(vec![7; bytes].into());
    Put { key, value, ttl: None, if_version: None, request_id: None }
}

async fn put(
    deployment: &Deployment,
    node: NodeIndex,
    write: Put,
    timeout: Duration,
) -> Result<()> {
    deployment.services(node).router.put(write, Instant::now() + timeout)?.await.map(drop)
}

/// Waits until every node commits a command in every shard within half a second. The command is a
/// delete, because another workload may have filled a disk.
async fn await_recovery(deployment: &Deployment) -> Check {
    let layout = deployment.cluster.state().expect("a node is running").layout();
    let probe = async |(node, shard)| {
        let mut keys = (0..1_000).map(|number| format!("overload/probe-{number}"));
        let key = keys.find(|key| layout.slice_of(key.as_bytes()) == shard).expect("enough keys");
        let key = Key::new(key).expect("a short key");
        let deadline = Instant::now() + Duration::from_millis(500);
        deployment.services(node).router.delete(key, None, None, deadline)?.await
    };

    let deadline = Instant::now() + RECOVERY_MAX;
    loop {
        let nodes = deployment.cluster.present().into_iter();
        let targets = nodes.flat_map(|node| (0..layout.shards).map(move |shard| (node, shard)));
        match try_join_all(targets.map(&probe)).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => {
                return Err(format!("no recovery {RECOVERY_MAX:?} after the overload: {error}"));
            }
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}
