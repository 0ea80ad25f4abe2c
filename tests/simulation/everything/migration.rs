//! The full-stop upgrade of a cluster below version 7, under load and faults.
//!
//! No old release runs in the simulation, so the operator lowers the version in the cluster state.
//! `tests/it/compatibility/migration.rs` covers the data that old releases really wrote.

use kvstore_core::cluster::{ClusterState, OLDEST_VERSION};
use kvstore_db::raft::types::GroupId;

use super::Check;
use super::lifecycle::Operator;
use super::run::eventually;

impl Operator<'_> {
    /// Stops all nodes, and starts them one by one until they have migrated the cluster.
    pub(super) async fn migrate(&mut self) -> Check {
        let (client, cluster) = (self.client, self.cluster);
        let lower = |state: &mut ClusterState| {
            state.version = OLDEST_VERSION - 1;
            Ok(())
        };
        let old_state = client.until_ok("lowering the version", async || {
            client
                .call(async |at, _| {
                    at.node.meta().change(lower).await?;
                    Ok(at.node.meta().version())
                })
                .await
        });
        let old_state = old_state.await?;

        let nodes = cluster.present();
        for &node in &nodes {
            cluster.crash(node, self.world.one_in(2));
            cluster.require_migration(node, old_state);
        }

        // A single node has no quorum, and must not open a shard that an old release could share.
        self.nemesis.start(nodes[0]).await;
        self.world.sleep_ms(500..2_500).await;
        let first = cluster.running(nodes[0]).ok_or("the first node does not start")?;
        if first.node.replicas().iter().any(|replica| replica.group() != GroupId::META) {
            return Err("a shard is open before the migration".to_owned());
        }

        for &node in &nodes[1..] {
            self.nemesis.start(node).await;
            self.world.sleep_ms(1..800).await;
        }
        self.disturb().await;

        eventually(|| {
            let running = cluster.all_running();
            match running.iter().find(|(_, it)| it.node.awaits_migration()) {
                Some((node, _)) => Err(format!("node {node} still awaits the migration")),
                None => Ok(()),
            }
        })
        .await
    }
}
