//! Kills, pauses and stops a standalone node under load. As a negative control, a run with the
//! in-memory engine must fail the checks.

use crate::support::cluster::Setup;
use crate::support::nemesis;
use crate::support::scenario::{run, run_wrong};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_killed_loses_nothing() {
    run("alone, kill -9", Setup::of(1), nemesis::kill_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn paused_node_resumes_serving() {
    run("alone, pauses", Setup::of(1), nemesis::pause_leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_node_that_is_killed_while_it_starts_loses_nothing() {
    run("alone, restarts", Setup::of(1), nemesis::restart_storm).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn gracefully_stopped_node_loses_nothing_and_fails_no_retried_operation() {
    let shared = run("alone, stops", Setup::of(1), nemesis::rolling_restart).await;
    assert_eq!(shared.failures(), Vec::<String>::new());
}

/// Negative control: in-memory data is lost on SIGKILL, and the checks must detect that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn checks_detect_data_loss_of_an_in_memory_node() {
    let setup = Setup::of(1).with(&[("KVSTORE_STORAGE_ENGINE", "memory")]);
    let wrong = run_wrong("alone, in memory", setup, nemesis::kill_leader).await;
    println!("alone, in memory: {wrong}");
    assert!(wrong.contains("not linearizable"), "{wrong}");
}
