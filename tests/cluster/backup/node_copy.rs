//! A node that lacks some shards rejects a node copy, and suggests a command that works.

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggested_command_backs_up_the_shards_of_all_nodes() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).shards(4).with(&[("KVSTORE_HASHRING_REPLICATIONFACTOR", "1")]);
    let cluster = Cluster::start(&setup).await;
    cluster.settles(&["n1", "n2", "n3"]).await;
    let target = cluster.nodes[0].path("target");
    let target = target.to_str().expect("text");

    let error = cluster.kvstore(&["backup", "create"]).await.expect_err("shards are missing");
    let (_, advice) = error.rsplit_once(": kvstore ").expect("a command");
    let advice = advice.replace("PLACE", target);

    cluster.done(&advice.split_whitespace().collect::<Vec<_>>()).await;
    cluster.done(&["backup", "verify", target, "--deep"]).await;
}
