//! Tests the full-stop upgrade of a cluster that release 0.7.0 runs below cluster version 7.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::upgrade::{VERSION_MAX, earlier_release, version, wait_for_version};
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::current_program;
use crate::support::scenario::TURN;

/// Starts three nodes of the previous release at cluster version 4.
pub(crate) async fn start_at_version_4() -> Cluster {
    let setup = Setup { program: earlier_release(), ..Setup::of(3).with(&[(VERSION_MAX, "4")]) };
    let cluster = Cluster::start(&setup).await;

    wait_for_version(&cluster, 4).await;
    cluster
}

pub(crate) fn start_with_current_binary(cluster: &mut Cluster, node: usize) {
    cluster.nodes[node].program = current_program();
    cluster.nodes[node].set(VERSION_MAX, "0");
    cluster.start_node(node);
}

/// Returns the content of all files below `directory`.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), std::fs::read(path).expect("a file"));
        }
    }
    found
}

mod old_cluster_needs_a_full_stop {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "long"]
    async fn with_earlier_release() {
        let _turn = TURN.lock().await;
        let mut cluster = start_at_version_4().await;
        cluster.done(&["cluster", "settings", "--upgrade-by-hand", "true"]).await;
        cluster.done(&["put", "before", "1"]).await;

        // A rolling upgrade is refused, and the node returns with its previous release.
        cluster.kill_node(0);
        let data = cluster.nodes[0].path("data");
        let before = files(&data);
        start_with_current_binary(&mut cluster, 0);
        assert_eq!(cluster.nodes[0].ended().await.code(), Some(4));
        assert!(cluster.nodes[0].has_logged("still runs on n2 and n3"), "{}", cluster.tails());
        assert!(files(&data) == before, "the data directory has changed");

        cluster.nodes[0].program = earlier_release();
        cluster.nodes[0].set(VERSION_MAX, "4");
        cluster.start_node(0);
        cluster.ready().await;

        // A majority migrates without n3. The nodes start twice, so they rely on their files.
        for running in [3, 2] {
            (0..running).for_each(|node| cluster.kill_node(node));
            (0..2).for_each(|node| start_with_current_binary(&mut cluster, node));
            for node in &mut cluster.nodes[..2] {
                node.ready().await;
            }
        }
        assert_eq!(version(&cluster).await, 7);

        cluster.start_node(2);
        cluster.logs_anywhere("stop node n3, and start it with the release of").await;
        cluster.kvstore_until_ok(&["put", "after", "2"]).await;

        cluster.kill_node(2);
        start_with_current_binary(&mut cluster, 2);
        cluster.ready().await;
        assert_eq!(cluster.done(&["get", "before"]).await, "1");
        assert_eq!(cluster.done(&["get", "after"]).await, "2");
        cluster.kvstore_until_ok(&["cluster", "check"]).await;
    }
}
