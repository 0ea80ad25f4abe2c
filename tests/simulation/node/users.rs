//! Tests that changes to the users propagate to every node, in virtual time.

use std::time::Duration;

use kvstore_core::access::{ChangeRecord, UserChange};
use kvstore_db::node::meta::CHANGE_TIMEOUTS;
use kvstore_simulator::run::simulate;
use tokio::time::Instant;

use super::scenarios::{SEEDS, led_by_first, shape, wait};

/// Time within which every node must reject a revoked user.
const REVOKED_WITHIN: Duration = Duration::from_millis(100);

#[test]
fn change_of_users_reaches_every_node_at_once() {
    for seed in 0..SEEDS {
        simulate(seed, async || {
            let cluster = led_by_first(seed).await;
            let users = |node| cluster.running(node).and_then(|it| it.node.meta().users());
            wait("all know their users", || (0..3).all(|node| users(node).is_some())).await;
            for (asked, name) in [(0, "ada"), (1, "bob"), (2, "eve")] {
                let node = cluster.running(asked).expect("it runs").node;
                let changed = node.change_users(|users| {
                    users.set_user(name, UserChange::default(), ChangeRecord::default(), false)
                });
                let began = Instant::now();
                let ((), pending) = changed.await.expect("all nodes are up");
                let has = |node| users(node).is_some_and(|it| it.users.contains_key(name));
                assert!(pending.is_empty() && (0..3).all(has), "seed {seed}: all nodes applied it");
                let took = began.elapsed();
                assert!(took <= REVOKED_WITHIN, "seed {seed}: it took {took:?}");
            }
            cluster.end().await;
        });
    }
}

#[test]
fn node_that_misses_a_change_is_named_and_stops_trusting_its_users() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        let node = |index| cluster.running(index).expect("it runs").node;
        let trusts = |index| node(index).trusts_users();
        wait("all confirm their users", || (0..3).all(trusts)).await;
        cluster.network.isolate(2);
        let isolated = Instant::now();
        wait("the others have a leader", || (0..2).any(|it| node(it).meta().is_led_here())).await;
        let first = node(0);
        let changed = first.change_users(|users| {
            users.set_user("ada", UserChange::default(), ChangeRecord::default(), false)
        });
        let ((), pending) = changed.await.expect("two of three are a quorum");
        assert_eq!(pending, [cluster.name(2).clone()]);
        wait("the isolated node stops trusting its users", || !trusts(2)).await;
        let (took, limit) = (isolated.elapsed(), shape().election_timeout * CHANGE_TIMEOUTS);
        assert!(took > limit / 2 && took <= limit + REVOKED_WITHIN, "it took {took:?}");
        assert!(trusts(0) && trusts(1));

        cluster.crash(2, true);
        cluster.start(2).await.expect("its disk works");
        wait("it has loaded its cluster state", || node(2).meta().state().is_some()).await;
        assert!(!trusts(2), "a restart does not renew the trust");
        cluster.network.heal();
        wait("it confirms its users", || trusts(2)).await;
        assert!(node(2).meta().users().is_some_and(|it| it.users.contains_key("ada")));
        cluster.end().await;
    });
}
