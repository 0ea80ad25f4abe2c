//! Fault tests for a three-node cluster: kills, pauses, graceful stops and network partitions.

use crate::support::cluster::Setup;
use crate::support::nemesis::{self, Cut};
use crate::support::scenario::{Scene, run};

/// Defines one test per fault.
macro_rules! three_nodes {
    ($($(#[$attribute:meta])* $name:ident: $setup:expr, $fault:expr;)*) => {$(
        $(#[$attribute])*
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            run(stringify!($name), $setup, $fault).await;
        }
    )*};
}

three_nodes! {
    #[ignore = "long"]
    a_leader_that_is_killed_loses_nothing: Setup::of(3), nemesis::kill_leader;
    #[ignore = "long"]
    cluster_stays_available_when_a_follower_is_killed: Setup::of(3).shards(1), nemesis::kill_follower;
    /// Every acknowledged write must be on the disks of a quorum.
    #[ignore = "long"]
    nodes_that_are_killed_at_one_instant_lose_nothing: Setup::of(3), nemesis::kill_all;
    #[ignore = "long"]
    paused_leader_serves_no_stale_reads: Setup::of(3), nemesis::pause_leader;
    #[ignore = "long"]
    nodes_that_are_killed_at_random_lose_nothing: Setup::of(3), nemesis::restart_storm;
    #[ignore = "long"]
    node_behind_the_compacted_log_gets_a_snapshot:
        Setup::of(3).shards(1).with(&nemesis::SMALL_LOG), nemesis::miss_the_log;
}

#[cfg(target_os = "linux")]
three_nodes! {
    /// Isolates the leader in both directions here, and in one direction in the next two tests.
    #[ignore = "long"]
    partitioned_leader_serves_no_stale_reads: Setup::of(3).proxied(),
        async |scene: &mut Scene<'_>| nemesis::cut_leader(scene, Cut::Both).await;
    #[ignore = "long"]
    leader_that_cannot_send_is_replaced: Setup::of(3).proxied(),
        async |scene: &mut Scene<'_>| nemesis::cut_leader(scene, Cut::Outgoing).await;
    #[ignore = "long"]
    leader_that_cannot_receive_is_replaced: Setup::of(3).proxied(),
        async |scene: &mut Scene<'_>| nemesis::cut_leader(scene, Cut::Incoming).await;
    /// Two nodes cannot reach each other, but the third node reaches both.
    #[ignore = "long"]
    cluster_stays_available_in_a_partial_partition: Setup::of(3).proxied(), nemesis::cut_triangle;
    #[ignore = "long"]
    cluster_stays_available_on_a_slow_flaky_network: Setup::of(3).proxied().with(&nemesis::SLOW_NETWORK), nemesis::slow_network;
}

/// A rolling restart, as in an upgrade.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn nodes_stopped_in_a_rolling_restart_fail_no_retried_operation() {
    let shared = run("three, stops", Setup::of(3), nemesis::rolling_restart).await;
    assert_eq!(shared.failures(), Vec::<String>::new());
}
