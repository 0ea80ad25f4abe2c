//! Tests leases on simulated clusters: across shards, through outages, and during the split.

use futures::future::{join, join_all};
use kvstore_core::command::{
    LeaseCommand, LeaseRef, LeaseUser, Operation, OperationError, Split, TxnOutcome, Update,
};
use kvstore_core::types::LeaseId;
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::raft::types::GroupId;
use kvstore_db::router::maintenance::maintain_leases;
use kvstore_db::state_machine::copied_leases;
use kvstore_simulator::{self as sim, GrayFault, PATIENCE, Shape, Weather, shape, simulate};
use tokio::time::sleep;

use super::harness::always;
use super::nodes::within;
use super::split::{Play, join_fourth};
use super::*;

const KEYS: usize = 12;

struct Scenario(Arc<Play>);

impl Scenario {
    fn run(shape: &Shape, scenario: impl AsyncFn(&Self)) {
        for seed in 0..2 {
            simulate(seed, async || {
                let shape = Shape { groups: 4, large_memtables: true, ..shape.clone() };
                let this = Self(Play::start(shape, seed).await);
                this.0.cluster.present().into_iter().for_each(|node| this.maintain(node));
                seconds(5).await;
                scenario(&this).await;
                this.0.cluster.end().await;
            });
        }
    }

    fn maintain(&self, node: usize) {
        let crashed = self.0.cluster.running(node).expect("up").crashed.clone();
        tokio::spawn(maintain_leases(self.router(node), crashed));
    }

    async fn restart(&self, node: usize) {
        self.0.cluster.start(node).await.expect("starts");
        self.maintain(node);
    }

    fn router(&self, node: usize) -> Router {
        self.0.routers.lock()[&node].clone()
    }

    async fn grant(&self, node: usize, ttl: u32, request_id: &str) -> LeaseId {
        let (ttl, id) = (TtlSeconds::new(ttl).expect("positive"), RequestId::new(request_id));
        self.router(node)
            .leases()
            .grant_lease(ttl, "", LeaseLimit::DEFAULT, id, within(PATIENCE))
            .await
            .expect("granted")
    }

    /// Sends concurrent grants through all nodes, and returns the leases that were within `limit`.
    async fn grant_many(&self, owner: &str, count: usize, limit: LeaseLimit) -> Vec<LeaseId> {
        let ttl = TtlSeconds::new(3_600).expect("positive");
        let grant = async |number: usize| {
            let request_id = RequestId::new(&format!("{owner}-{count}-{number}"));
            let router = self.router(number % 3);
            let granted =
                router.leases().grant_lease(ttl, owner, limit, request_id, within(PATIENCE)).await;
            granted.inspect_err(|error| assert_eq!(error.reason(), Reason::LimitExceeded)).ok()
        };
        join_all((0..count).map(grant)).await.into_iter().flatten().collect()
    }

    /// Runs a bulk revocation, and returns the number of leases and pages.
    async fn revoke_owner(&self, owner: &str, dry_run: bool) -> (u64, usize) {
        let mut counts = Vec::new();
        let mut next = Some(LeaseId::MIN);
        while let Some(from) = next {
            let page = self
                .router(1)
                .leases()
                .revoke_leases_of(owner, from, dry_run, within(PATIENCE))
                .await;
            let page = page.expect("revokes");
            counts.push(page.leases);
            next = page.next;
        }
        (counts.iter().sum(), counts.len())
    }

    async fn attach(
        &self,
        keys: &[Key],
        id: LeaseId,
        request_id: Option<&str>,
    ) -> Result<TxnOutcome> {
        let update =
            Update::PutLeased { value: json("1"), lease: LeaseRef::new(id, LeaseUser::Any) };
        let put =
            |key| Operation::Update { key, if_version: None, update: Box::new(update.clone()) };
        let txn = always(keys.iter().cloned().map(put).collect());
        self.router(0)
            .transactions()
            .txn(txn, request_id.and_then(RequestId::new), within(PATIENCE))?
            .await
    }

    async fn lease_with_keys(&self, ttl: u32) -> LeaseId {
        let id = self.grant(0, ttl, "grant").await;
        let attached = self.attach(&keys(), id, Some("attach")).await;
        assert!(matches!(attached, Ok(TxnOutcome::Done { .. })), "{attached:?}");
        id
    }

    async fn renew(&self, id: LeaseId) -> bool {
        let ended =
            self.router(0).leases().renew_leases(&[id], &LeaseUser::Any, within(PATIENCE)).await;
        ended.expect("renews").is_empty()
    }

    async fn revoke(&self, id: LeaseId) -> bool {
        self.router(1)
            .leases()
            .revoke_lease(id, &LeaseUser::Any, within(PATIENCE))
            .await
            .expect("revokes")
    }

    async fn count(&self) -> usize {
        let (router, fresh) = (self.router(0), Freshness::Linearizable);
        router.read_keys(keys(), 1 << 20, fresh, within(PATIENCE)).await.expect("reads").len()
    }

    /// Returns the sums of the lease gauge and of the expiration counter.
    fn metrics(&self) -> (i64, u64) {
        self.0.routers.lock().values().fold((0, 0), |(leases, expired), router| {
            let metrics = router.shards()[0].route().metrics().expect("joined");
            (leases + metrics.leases.get(), expired + metrics.lease_expirations.get())
        })
    }
}

fn keys() -> Vec<Key> {
    (0..KEYS).map(|number| key(&format!("{number:02}"))).collect()
}

async fn seconds(count: u64) {
    sleep(Duration::from_secs(count)).await;
}

/// Each shard has one replica, so most reads are forwarded.
fn spread() -> Shape {
    Shape { replication_factor: 1, ..shape() }
}

/// Hangs all disks until just after a lease's deadline. Returns true if the lease survives.
async fn survives_hung_disks(scenario: &Scenario) -> bool {
    let cluster = &scenario.0.cluster;
    let id = scenario.lease_with_keys(3).await;
    let outage = sleep(Duration::from_millis(4_500));
    GrayFault::HungDisk.during(cluster, &cluster.present(), outage).await;

    sleep(Duration::from_millis(500)).await;
    scenario.renew(id).await
}

#[test]
fn lease_outlives_a_stall_in_which_no_renewal_could_commit() {
    Scenario::run(&shape(), async |it| assert!(survives_hung_disks(it).await));
    injected_bugs::with(Bug::ExpiryDuringStall, || {
        Scenario::run(&shape(), async |it| assert!(!survives_hung_disks(it).await));
    });
}

#[test]
fn keys_live_while_renewed_and_then_expire_even_on_full_disks() {
    Scenario::run(&shape(), async |it| {
        let id = it.lease_with_keys(2).await;
        (0..3).for_each(|node| it.0.cluster.set_disk_full(node, true));
        for _ in 0..4 {
            assert!(it.renew(id).await);
            sleep(Duration::from_millis(1_700)).await;
            assert_eq!((it.count().await, it.metrics()), (KEYS, (1, 0)));
        }
        sleep(Duration::from_millis(1_500)).await;
        assert_eq!((it.count().await, it.metrics()), (0, (0, 1)));
        assert!(!it.renew(id).await);
        (0..3).for_each(|node| it.0.cluster.set_disk_full(node, false));
        let node = it.0.cluster.running(0).expect("up").node;
        sim::wait("the shards quiesce", || node.replicas().into_iter().all(|it| it.is_asleep()))
            .await;
    });
}

#[test]
fn revocation_removes_all_keys_and_retries_keep_their_outcomes() {
    Scenario::run(&spread(), async |it| {
        let id = it.lease_with_keys(600).await;
        assert_eq!(
            it.router(2).leases().lease_keys(id, within(PATIENCE)).await.expect("reads").keys,
            keys()
        );
        assert!(it.revoke(id).await);
        assert_eq!(it.count().await, 0);
        assert_eq!(it.grant(2, 600, "grant").await, id);
        assert!(matches!(
            it.attach(&keys(), id, Some("attach")).await,
            Ok(TxnOutcome::Done { .. })
        ));
        for key in keys() {
            let outcome = it.attach(&[key], id, None).await.expect("applies");
            assert!(matches!(
                outcome,
                TxnOutcome::Refused { why: OperationError::LeaseNotFound, .. }
            ));
        }
        assert_eq!(it.count().await, 0);
        assert!(!it.revoke(id).await);
    });
}

#[test]
fn interrupted_revocation_is_completed_by_a_retry_or_by_the_home() {
    for is_retried in [true, false] {
        Scenario::run(&spread(), async |it| {
            let (id, router) = (it.lease_with_keys(600).await, it.router(0));
            seconds(3).await;
            let home = router.shard_of_id(router.slices().home_of(id)).expect("exists");
            let revoke = Change::Lease(LeaseCommand::Revoke { id, user: LeaseUser::Any });
            home.propose_command(revoke.into()).expect("queued").await.expect("applies");
            assert!(it.count().await > 0);
            if is_retried {
                assert!(!it.revoke(id).await);
            } else {
                seconds(2).await;
            }
            assert_eq!(it.count().await, 0);
        });
    }
}

#[test]
fn lease_survives_a_restart_of_its_home_that_outlasts_the_ttl() {
    for shape in [spread(), Shape { founders: 1, whole: true, ..spread() }] {
        Scenario::run(&shape, async |it| {
            let id = it.lease_with_keys(8).await;
            let home = GroupId(it.router(0).slices().home_of(id).0);
            let node = it.0.cluster.leader(home).expect("has a leader");
            it.0.cluster.crash(node, true);
            seconds(15).await;
            it.restart(node).await;
            seconds(6).await;
            assert_eq!(it.count().await, KEYS);
            seconds(8).await;
            assert_eq!(it.count().await, 0);
        });
    }
}

#[test]
fn lease_can_be_renewed_after_a_quorum_outage() {
    Scenario::run(&shape(), async |it| {
        let id = it.lease_with_keys(8).await;
        (0..3).for_each(|node| it.0.cluster.network.isolate(node));
        seconds(7).await;
        it.0.cluster.network.heal();
        seconds(6).await;
        assert!(it.renew(id).await);
        assert_eq!(it.count().await, KEYS);
    });
}

#[test]
fn calls_that_race_with_the_split_never_report_a_live_lease_as_ended() {
    Scenario::run(&Shape { spares: 1, whole: true, ..shape() }, async |it| {
        let id = it.lease_with_keys(600).await;
        it.0.cluster.network.set_weather(Weather { delay_ms: 1..=25, lost_of_1000: 0 });
        let client = async |(number, key): (usize, Key)| {
            while it.router(0).shard_count() == 1 {
                if number == 0 {
                    assert!(it.renew(id).await);
                } else if number == 1 {
                    let found = it
                        .router(0)
                        .leases()
                        .get_lease(id, &LeaseUser::Any, within(PATIENCE))
                        .await;
                    found.expect("the lease is live");
                } else {
                    match it.attach(std::slice::from_ref(&key), id, None).await {
                        Ok(outcome) => assert!(matches!(outcome, TxnOutcome::Done { .. })),
                        Err(error) => assert_eq!(error.reason(), Reason::OutcomeUnknown),
                    }
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        join(join_fourth(&it.0), join_all(keys().into_iter().enumerate().map(client))).await;
        seconds(3).await;
        assert_eq!((it.grant(2, 600, "grant").await, it.count().await), (id, KEYS));
        assert!(it.revoke(id).await);
        assert_eq!(it.count().await, 0);
    });
}

#[test]
fn lease_gets_its_grace_period_after_a_restore_that_is_faster_than_a_tick() {
    for shape in [shape(), Shape { founders: 1, whole: true, ..spread() }] {
        Scenario::run(&shape, async |it| {
            let router = it.router(0);
            let id = LeaseId::MIN;
            let home = router.shard_of_id(router.slices().home_of(id)).expect("exists");
            let is_live = async || {
                router.leases().get_lease(id, &LeaseUser::Any, within(PATIENCE)).await.is_ok()
            };
            sleep(Duration::from_millis(20_010)).await;

            let attempt = 1 << 40;
            let ttl = TtlSeconds::new(6).expect("positive");
            let rows = vec![copied_leases::restored(id, ttl, String::new(), 1_000)];
            for step in [
                Split::Receive { attempt },
                Split::Rows { attempt, number: 0, rows },
                Split::Serve { attempt, last_version: Version(1) },
            ] {
                home.route().take_step(step, PATIENCE).await.expect("applies");
            }

            sleep(Duration::from_millis(5_800)).await;
            assert!(is_live().await, "the lease ended within its grace period");
            seconds(2).await;
            assert!(!is_live().await);
        });
    }
}

#[test]
fn user_at_its_limit_leaves_a_share_for_each_other_user() {
    Scenario::run(&spread(), async |it| {
        let shared = LeaseLimit { leases: 8 };
        for (owner, share) in [("ada", 32), ("bob", 16), ("eve", 8)] {
            assert_eq!(it.grant_many(owner, 100, shared).await.len(), share, "{owner}");
            seconds(3).await;
            assert!(it.grant_many(owner, 10, shared).await.is_empty(), "{owner}");
        }
    });
}

#[test]
fn bulk_revocation_ends_all_leases_of_one_name_in_pages() {
    Scenario::run(&spread(), async |it| {
        let limit = LeaseLimit::DEFAULT;
        let deleted = it.grant_many("ada", 600, limit).await;
        let recreated = it.grant_many("ada\n1f", 450, limit).await;
        let other = it.grant_many("adam", 5, limit).await;
        for (keys, id) in keys().chunks(KEYS / 3).zip([deleted[0], recreated[0], other[0]]) {
            it.attach(keys, id, None).await.expect("attaches");
        }

        assert_eq!(it.revoke_owner("ada", true).await, (1_050, 2));
        assert_eq!(it.count().await, KEYS);

        assert_eq!(it.revoke_owner("ada", false).await, (1_050, 2));
        assert_eq!(it.count().await, KEYS / 3);
        assert_eq!(it.revoke_owner("ada", false).await, (0, 1));
        assert_eq!(it.revoke_owner("adam", true).await, (5, 1));
    });
}
