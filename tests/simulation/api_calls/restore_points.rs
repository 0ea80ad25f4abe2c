//! Tests that continuous backup becomes restorable after a change of leader with wrong clocks.

mod key_history;

use std::sync::Arc;
use std::time::Duration;

use kvstore_backup::points::simulated::{SimArchive, SimWriter};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_simulator::NodeIndex;
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::Clock as _;

use super::sim_nodes::{COPIES, Nodes, run, split};

struct Scenario<'a> {
    nodes: &'a Nodes,
    archive: SimArchive,
}

impl<'a> Scenario<'a> {
    async fn start(nodes: &'a Nodes) -> Self {
        nodes.put(0).await;
        let limits = ChangeLogLimits { time: Duration::from_hours(24), bytes: 1 << 20 };
        for shard in nodes.routers.iter().flat_map(|router| router.shards()) {
            shard.keep_history(limits, async { None }).await.expect("the change log starts");
        }
        Self { nodes, archive: SimArchive::new(Duration::ZERO).await }
    }

    fn writer(&self, node: NodeIndex) -> SimWriter {
        let Nodes { cluster, routers, agents } = self.nodes;
        self.archive.writer(&agents[node], &routers[node], cluster.clock(node)).expect("a writer")
    }

    async fn write_point(&self, writer: &mut SimWriter) {
        self.nodes.put(0).await;
        Box::pin(self.archive.round(writer)).await.expect("a point");
    }

    async fn back_up(&self, node: NodeIndex) {
        let cluster = &self.nodes.cluster;
        let agent = &self.nodes.agents[node];
        let now_ms = cluster.clock(node).now().as_millis();
        let disk = |name: &str| -> Arc<dyn FileSystem> {
            let owner = cluster.present().into_iter().find(|it| cluster.name(*it).0 == name);
            Arc::new(cluster.fs(owner.expect("a node of the cluster")))
        };

        let backup = self.archive.begin_base(agent, "base".into(), now_ms, disk, COPIES.as_ref());
        Box::pin(backup).await.expect("a backup");
        self.archive.end_base().await;
    }
}

#[test]
fn writer_with_a_slow_clock_adopts_its_first_backup() {
    run(split(3, 1), async |nodes| {
        let scenario = Scenario::start(nodes).await;
        let mut former = scenario.writer(0);
        for offset_ms in (0..200_000).step_by(10_000) {
            nodes.cluster.clock(0).turn(offset_ms);
            scenario.write_point(&mut former).await;
        }
        drop(former);

        // The new writer forks the chain, because it ignores the points in its future. Some of
        // them are within its clock tolerance when the backup begins.
        let mut writer = scenario.writer(1);
        scenario.write_point(&mut writer).await;
        nodes.cluster.clock(1).turn(25_000);
        scenario.back_up(1).await;
        scenario.write_point(&mut writer).await;

        assert_eq!(scenario.archive.check().await, Ok(1));
    });
}

#[test]
fn former_writer_does_not_anchor_a_backup_in_its_abandoned_chain() {
    run(split(3, 1), async |nodes| {
        let scenario = Scenario::start(nodes).await;
        let mut former = scenario.writer(0);
        nodes.cluster.clock(0).turn(200_000);
        scenario.write_point(&mut former).await;
        nodes.cluster.clock(0).turn(0);
        drop(former);

        let mut writer = scenario.writer(1);
        scenario.write_point(&mut writer).await;
        scenario.back_up(0).await;
        scenario.write_point(&mut writer).await;

        assert_eq!(scenario.archive.check().await, Ok(1));
    });
}

#[test]
fn latest_point_has_the_newest_data_whatever_the_clocks_say() {
    run(split(3, 1), async |nodes| {
        let scenario = Scenario::start(nodes).await;
        let clock = nodes.cluster.clock(0);
        let mut writer = scenario.writer(0);
        scenario.write_point(&mut writer).await;
        scenario.back_up(0).await;

        // The node's clock is set back by ten minutes, and later passes its earlier time.
        for offset_ms in [0, 600_000, 0, 300_000, 900_000] {
            clock.turn(offset_ms);
            scenario.write_point(&mut writer).await;

            let now_ms = clock.now().as_millis();
            for client_ms in [0, now_ms, now_ms + 3_600_000] {
                let is_head = scenario.archive.latest_is_head_of(&nodes.agents[0], client_ms).await;
                assert!(is_head, "node offset {offset_ms}, client time {client_ms}");
            }
        }
        assert_eq!(scenario.archive.check().await, Ok(5));
    });
}
