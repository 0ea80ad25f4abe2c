//! A cluster whose nodes all stop gracefully archives its last writes.

use rustix::process::Signal;

use super::site::until;
use crate::harness::program;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::Process;
use crate::support::scenario::TURN;

/// Enough keys to change every shard.
const KEYS: usize = 20;

#[derive(Clone, Copy)]
enum StopOrder {
    Together,
    /// The archiving node has no quorum by the time it stops.
    ArchiverLast,
    /// The last writes follow the exit of the archiving node.
    ArchiverFirst,
}

fn run(node: &Process, line: &str) -> String {
    let mut command = program();
    command.env("KVSTORE_ENDPOINTS", format!("http://{}", node.grpc)).env("KVSTORE_TIMEOUT", "30s");
    let output = command.args(line.split(' ')).output().expect("it runs");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn is_archiver(node: &Process) -> bool {
    let log = node.log_text();
    log.rfind("starts writing restore") > log.rfind("stops writing restore")
}

async fn assert_last_writes_are_restored(setup: Setup, order: StopOrder) {
    // The long timeout tolerates a slow machine, and exposes a node that waits for a lost quorum.
    let settings = [("KVSTORE_BACKUP_URL", "../scheduled"), ("KVSTORE_SHUTDOWN_TIMEOUT", "30m")];
    let mut cluster = Cluster::start(&setup.with(&settings)).await;
    let first = &cluster.nodes[0];
    let target = first.path("../scheduled").display().to_string();

    run(first, "backup schedule --every 7d --continuous 1h --point-every 1s");
    let windows = format!("backup list {target} --windows -o json");
    until("a point is restorable", async || run(first, &windows).contains("lastMs")).await;
    run(first, "backup schedule --continuous 1h --point-every 5m");

    let mut nodes: Vec<_> = cluster.nodes.iter_mut().collect();
    nodes.sort_by_cached_key(|node| is_archiver(node));
    if matches!(order, StopOrder::ArchiverFirst) {
        assert!(nodes.pop().expect("a node").stop().await.success());
    }
    for number in 0..KEYS {
        run(nodes[0], &format!("put last/{number} 1"));
    }

    if matches!(order, StopOrder::Together) {
        for node in &nodes {
            node.signal(Signal::TERM);
        }
    }
    for node in nodes {
        let status = match order {
            StopOrder::Together => node.ended().await,
            StopOrder::ArchiverLast | StopOrder::ArchiverFirst => node.stop().await,
        };
        assert!(status.success(), "{}", node.tail());
    }

    let restored = Cluster::start(&Setup::of(3).whole()).await;
    run(&restored.nodes[0], &format!("backup restore {target} --newest"));
    let keys = run(&restored.nodes[0], "scan --prefix last/");
    assert_eq!(keys.lines().count(), KEYS, "{}", cluster.tails());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn three_nodes_archive_their_last_writes() {
    let _turn = TURN.lock().await;
    for order in [StopOrder::Together, StopOrder::ArchiverLast, StopOrder::ArchiverFirst] {
        Box::pin(assert_last_writes_are_restored(Setup::of(3).whole(), order)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn five_split_nodes_archive_their_last_writes() {
    let _turn = TURN.lock().await;
    for order in [StopOrder::Together, StopOrder::ArchiverLast] {
        Box::pin(assert_last_writes_are_restored(Setup::of(5).shards(4), order)).await;
    }
}
