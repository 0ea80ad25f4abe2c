//! The change logs that outlive a resharding, with a real process and both disk engines.

use super::check::{eventually, metric};
use super::readiness::put;
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

async fn retained_bytes(cluster: &Cluster) -> Option<u64> {
    metric(&cluster.nodes[0], "kvstore_retired_log_bytes").await
}

/// Kills and starts the node.
async fn restart(cluster: &mut Cluster, history_time: &str) {
    cluster.kill_node(0);
    cluster.nodes[0].set("KVSTORE_WATCH_HISTORY_TIME", history_time);
    cluster.start_node(0);
    cluster.nodes[0].ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn retired_logs_survive_a_restart_and_follow_the_history_time() {
    let _turn = TURN.lock().await;
    for engine in ["lsm", "sled"] {
        let setup = Setup::of(1).shards(2).with(&[("KVSTORE_STORAGE_ENGINE", engine)]);
        let mut cluster = Cluster::start(&setup).await;

        // A poll succeeds once the change logs have started.
        let poll = format!("http://{}/api/v1/poll?prefixes=k&wait=0", cluster.nodes[0].http);
        let has_logs = async || reqwest::get(&poll).await.is_ok_and(|it| it.status().is_success());
        eventually(&cluster, "the change logs start", has_logs).await;
        put(cluster.nodes[0].grpc, "key").await.expect("the node is up");
        assert_eq!(retained_bytes(&cluster).await, Some(0));

        cluster.kvstore(&["cluster", "split", "--shards", "1", "--yes"]).await.expect("merged");
        let is_retained = async || retained_bytes(&cluster).await > Some(0);
        eventually(&cluster, "a log is copied", is_retained).await;

        restart(&mut cluster, "1h").await;
        assert!(retained_bytes(&cluster).await > Some(0), "{engine}");

        restart(&mut cluster, "0s").await;
        let is_removed = async || retained_bytes(&cluster).await == Some(0);
        eventually(&cluster, "the logs expire", is_removed).await;
    }
}
