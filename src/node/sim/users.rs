//! Tests that changes to the users propagate to every node, in virtual time.

use std::time::Duration;

use tokio::time::Instant;

use super::run::simulate;
use super::scenarios::{SEEDS, led_by_first, wait};
use crate::access::{ChangeRecord, UserChange};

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
