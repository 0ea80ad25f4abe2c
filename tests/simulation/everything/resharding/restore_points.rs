//! Restore points across switches, in fixed scenarios whose layouts have very different clocks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvstore_backup::Agent;
use kvstore_backup::points::simulated::{SimArchive, SimWriter};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::v1::put_request::Content;
use kvstore_net::proto::v1::{DeleteRequest, GrantLeaseRequest, PutRequest, TouchRequest};
use kvstore_simulator::{NodeIndex, Shape, shape, simulate};
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::Clock as _;
use tokio::time::{Instant, sleep};

use super::super::Check;
use super::super::client::Client;
use super::super::deployment::COPIES;
use super::super::run::eventually;
use super::super::world::World;
use super::deploy_manual;
use super::stages::{Resharding, Stage};

/// A seed whose reshardings introduce key groups.
const SEED: u64 = 0;

const LONG_HISTORY: Duration = Duration::from_hours(24);

struct Scenario<'a> {
    client: &'a Client<'a>,
    archive: SimArchive,
}

/// Runs `steps` on three nodes with one shard, a base and a restorable point.
fn run(history: Duration, steps: impl AsyncFnOnce(&Scenario<'_>) -> Check) -> Check {
    simulate(SEED, async || {
        let shape = Shape { founders: 3, groups: 4, whole: true, large_memtables: true, ..shape() };
        let history = ChangeLogLimits { time: history, bytes: 1 << 20 };
        let deployment = deploy_manual(shape, history, SEED);
        deployment.cluster.start_all().await.expect("empty disks that work");

        let world = World::new(SEED);
        let client = Client::new(&world, &deployment, 0);
        let archive = SimArchive::new(Duration::from_millis(500)).await;
        let scenario = Scenario { client: &client, archive };
        let result = Box::pin(async {
            scenario.write("base").await?;
            scenario.write_point(0).await?;
            scenario.back_up().await?;
            scenario.write("segment").await?;
            scenario.check_point(0).await?;
            steps(&scenario).await
        });

        let result = result.await;
        deployment.end().await;
        result
    })
}

impl Scenario<'_> {
    /// Writes keys with every kind of lifetime, whose rows need several pages.
    async fn write(&self, prefix: &str) -> Check {
        let client = self.client;
        let lease =
            client.send_until_ok(GrantLeaseRequest { ttl: 3_600, request_id: None }).await?;
        let lifetimes =
            [(None, None), (Some(3_600), None), (Some(2), None), (None, Some(lease.id))];
        let value = Content::Value(format!("{:?}", "v".repeat(600)));

        for (number, (ttl, lease)) in lifetimes.into_iter().cycle().take(8).enumerate() {
            let key = format!("{prefix}/{number}/key");
            let content = Some(value.clone());
            client
                .send_until_ok(PutRequest { key, content, ttl, lease, ..Default::default() })
                .await?;
        }
        Ok(())
    }

    /// Reshards after setting all wall clocks ahead. Only the targets' clocks begin at that time.
    async fn reshard(&self, shards: u32, ahead_ms: i64) -> Check {
        let cluster = &self.client.deployment.cluster;
        for node in cluster.present() {
            cluster.clock(node).turn(ahead_ms);
        }

        let resharding = Resharding::new(self.client, shards).await?;
        resharding.start().await?;
        resharding.reach(Stage::Switched).await?;
        eventually(|| cluster.check_erased()).await
    }

    /// Writes a point with a new archiver on `node`.
    async fn write_point(&self, node: NodeIndex) -> Check<SimWriter> {
        let deployment = self.client.deployment;
        let at = deployment.services(node);
        let round = async || {
            let clock = deployment.cluster.clock(node);
            let mut writer = self.archive.writer(&at.agent, &at.router, clock)?;
            Box::pin(self.archive.round(&mut writer)).await.map(|()| writer)
        };
        self.client.until_ok("a restore point", round).await
    }

    /// Writes a point, which must be restorable and equal its snapshot.
    async fn check_point(&self, node: NodeIndex) -> Check {
        let writer = self.write_point(node).await?;
        match Box::pin(self.archive.check()).await? {
            1 => Ok(()),
            _ => Err(format!("the point is not restorable: {:?}", writer.discontinuity())),
        }
    }

    async fn back_up(&self) -> Check {
        let cluster = &self.client.deployment.cluster;
        let agent = self.client.deployment.services(0).agent;
        let name = format!("b{}", self.client.world.unique());
        let now_ms = cluster.clock(0).now().as_millis();
        let disk = |name: &str| -> Arc<dyn FileSystem> {
            let owner = cluster.present().into_iter().find(|it| cluster.name(*it).0 == name);
            cluster.decrypted_fs(owner.expect("a node of the cluster"))
        };

        let backup = self.archive.begin_base(&agent, name, now_ms, disk, COPIES.as_ref());
        Box::pin(backup).await.map_err(|error| error.to_string())?;
        assert!(self.archive.is_uploading(), "a healthy cluster takes a consistent cut");
        self.archive.end_base().await;
        Ok(())
    }
}

async fn miss_two_switches(scenario: &Scenario<'_>) -> Check {
    let client = scenario.client;
    scenario.write("first").await?;
    client.send_until_ok(DeleteRequest { key: "base/0/key".into(), ..Default::default() }).await?;
    scenario.reshard(3, 100_000).await?;

    scenario.write("second").await?;
    let touch = TouchRequest { key: "base/1/key".into(), ttl: Some(900), ..Default::default() };
    client.send_until_ok(touch).await?;
    scenario.reshard(2, 200_000).await?;

    scenario.write("third").await?;
    scenario.check_point(1).await
}

#[test]
fn chain_continues_after_the_archiver_has_missed_two_switches() {
    let steps = async |scenario: &Scenario<'_>| {
        miss_two_switches(scenario).await?;

        // The clocks of the retired layouts have stopped, but their keys must keep aging.
        sleep(Duration::from_secs(4)).await;
        scenario.write("later").await?;
        scenario.check_point(2).await?;

        scenario.reshard(1, 300_000).await?;
        scenario.check_point(0).await
    };
    assert_eq!(run(LONG_HISTORY, steps), Ok(()));
}

#[test]
fn base_may_have_a_later_layout_than_its_anchor() {
    let steps = async |scenario: &Scenario<'_>| {
        scenario.write("first").await?;
        scenario.reshard(2, 100_000).await?;
        scenario.back_up().await?;
        scenario.reshard(3, 200_000).await?;
        scenario.check_point(0).await?;

        scenario.write("second").await?;
        scenario.check_point(1).await
    };
    assert_eq!(run(LONG_HISTORY, steps), Ok(()));
}

#[test]
fn new_chain_begins_once_the_retired_logs_are_gone() {
    let steps = async |scenario: &Scenario<'_>| {
        scenario.write("first").await?;
        // Let the keys expire first, so that the targets' logs have nothing to trim.
        sleep(Duration::from_secs(3)).await;
        scenario.reshard(2, 0).await?;
        sleep(Duration::from_secs(30)).await;

        let writer = scenario.write_point(0).await?;
        let cause = writer.discontinuity().expect("a new chain");
        assert!(cause.contains("before a resharding"), "{cause}");

        scenario.back_up().await?;
        scenario.check_point(0).await
    };
    assert_eq!(run(Duration::from_secs(5), steps), Ok(()));
}

#[test]
fn point_that_contradicts_a_retired_log_belongs_to_another_history() {
    let steps = async |scenario: &Scenario<'_>| {
        scenario.archive.falsify_last_position().await;
        scenario.write("first").await?;
        scenario.reshard(2, 0).await?;
        scenario.check_point(1).await
    };

    let violation = run(LONG_HISTORY, steps).expect_err("a divergence");
    assert!(violation.contains("two histories"), "{violation}");
}

#[test]
#[ignore = "long"]
fn snapshot_survives_while_the_retired_keys_belong_to_one_shard() {
    const BYTES_PER_SECOND: u64 = 500;

    let steps = async |scenario: &Scenario<'_>| {
        // The keys of one group fill two batches. No expiry of another key falls between them.
        sleep(Duration::from_secs(3)).await;
        scenario.check_point(0).await?;
        for number in 0..16 {
            scenario.write(&format!("one/group/{number}")).await?;
        }
        scenario.write("others").await?;
        scenario.reshard(2, 0).await?;

        let cluster = &scenario.client.deployment.cluster;
        let at = scenario.client.deployment.services(0);
        let node = Arc::new(OnceLock::from(at.node));
        let throttled = Agent::new(node, cluster.decrypted_fs(0), COPIES.into(), BYTES_PER_SECOND);
        let writer = scenario.archive.writer(&throttled, &at.router, cluster.clock(0));

        let started = Instant::now();
        Box::pin(scenario.archive.round(&mut writer.expect("a writer"))).await.expect("a point");
        assert!(started.elapsed() > Duration::from_secs(100), "idle views would have expired");
        assert_eq!(Box::pin(scenario.archive.check()).await, Ok(1));
        Ok(())
    };
    assert_eq!(run(LONG_HISTORY, steps), Ok(()));
}

#[test]
#[ignore = "long"]
fn injected_bugs_are_found() {
    for (bug, symptom) in [
        (Bug::UnexportedLayout, "is restored as"),
        (Bug::UnconvertedExpiry, "is restored as"),
        (Bug::UnlistedMovedLeases, "the leases are"),
    ] {
        let result = injected_bugs::with(bug, || run(LONG_HISTORY, miss_two_switches));
        assert!(result.as_ref().is_err_and(|it| it.contains(symptom)), "{bug:?}: {result:?}");
    }
}
