//! Tests rolling upgrades and rollbacks of a cluster.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::Inconclusive;
use crate::membership::members::assert_no_repeated_operation_failed;
use crate::operations::inspect;
use crate::support::cluster::{Cluster, Setup};
use crate::support::document_calls;
use crate::support::mixed::MixedLoad;
use crate::support::process::current_program;
use crate::support::scenario::{OPERATIONS_BETWEEN, Scene, TURN, run};

pub(crate) const VERSION_MAX: &str = "KVSTORE_CLUSTER_VERSIONMAX";

/// The newest cluster version of the current binary.
const NEWEST: u64 = 8;

/// The newest cluster version of the previous release, as a value of [`VERSION_MAX`].
pub(crate) const PREVIOUS: &str = "7";

/// Defines two long tests that call the function `$test` with the binary of the older nodes:
///
/// * `$test::with_earlier_release` uses [`earlier_release`].
/// * `$test::with_current_binary` uses the current binary. It tests the limit on the cluster
///   version, and shows nothing about compatibility with a release.
macro_rules! upgrade_test {
    ($test:ident) => {
        mod $test {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "long"]
            async fn with_earlier_release() {
                Box::pin(super::$test($crate::operations::upgrade::earlier_release())).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "long"]
            async fn with_current_binary() {
                Box::pin(super::$test($crate::support::process::current_program())).await;
            }
        }
    };
}
pub(crate) use upgrade_test;

/// Returns the binary of the previous release, which `KVSTORE_TEST_EARLIER` must name.
pub(crate) fn earlier_release() -> PathBuf {
    let path = std::env::var_os("KVSTORE_TEST_EARLIER").expect(
        "set KVSTORE_TEST_EARLIER=$(scripts/build-earlier-release), or --skip with_earlier_release",
    );
    PathBuf::from(path)
}

/// Three nodes that run `program`, and are limited to the previous release's cluster version.
pub(crate) fn at_previous_version(program: PathBuf) -> Setup {
    Setup { program, ..Setup::of(3).with(&[(VERSION_MAX, PREVIOUS)]) }
}

/// Returns the binary of release 0.2.0 if `KVSTORE_TEST_RELEASE_0_2` names it, as in `.ci/soak`.
pub(crate) fn release_0_2() -> Option<PathBuf> {
    std::env::var_os("KVSTORE_TEST_RELEASE_0_2").map(PathBuf::from)
}

/// Restarts a node with the current binary, or with `older` if given.
pub(crate) async fn swap_binary(cluster: &mut Cluster, node: usize, older: Option<&Path>) {
    assert_eq!(cluster.stop_node(node).await.code(), Some(0));
    cluster.nodes[node].program = older.map_or_else(current_program, PathBuf::from);
    cluster.nodes[node].set(VERSION_MAX, if older.is_some() { PREVIOUS } else { "0" });
    cluster.start_node(node);
    cluster.ready().await;
}

/// Upgrades a cluster of the previous version node by node under load, and then raises its version.
pub(crate) async fn upgrade_to_newest(cluster: &mut Cluster, mixed: &MixedLoad) {
    wait_for_version(cluster, NEWEST - 1).await;
    for node in 0..cluster.nodes.len() {
        mixed.wait_for_progress().await;
        assert_eq!(version(cluster).await, NEWEST - 1);
        swap_binary(cluster, node, None).await;
        if node == 0 {
            document_calls::assert_accepted(cluster).await;
            inspect::assert_all_nodes(cluster).await;
        }
    }

    mixed.wait_for_progress().await;
    // Retry, because a node reports its new version to the cluster shortly after it becomes ready.
    cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
    cluster.set_for_new_nodes(VERSION_MAX, "0");
    mixed.wait_for_progress().await;
    assert_eq!(version(cluster).await, NEWEST);
    document_calls::assert_accepted(cluster).await;
    inspect::assert_all_nodes(cluster).await;
}

async fn previous_release_upgrades_under_mixed_load(older: PathBuf) {
    let setup = at_previous_version(older);
    let mut is_done = false;
    let shared = run("rolling upgrade", setup, async |scene: &mut Scene<'_>| {
        if !std::mem::replace(&mut is_done, true) {
            let mixed = MixedLoad::new(scene.cluster);
            Box::pin(mixed.during(upgrade_to_newest(scene.cluster, &mixed))).await;

            // The two releases must have applied every entry with the same result.
            scene.cluster.done(&["cluster", "check"]).await;
        }
        Ok(())
    });
    assert_no_repeated_operation_failed(&shared.await);
}
upgrade_test!(previous_release_upgrades_under_mixed_load);

async fn upgrade_and_rollback_under_load_are_linearizable(older: PathBuf) {
    let setup = at_previous_version(older.clone());
    let mut is_done = false;
    let shared = run("upgrade and rollback", setup, async |scene: &mut Scene<'_>| {
        if std::mem::replace(&mut is_done, true) {
            return Ok(());
        }

        let mixed = MixedLoad::new(scene.cluster);
        Box::pin(mixed.during(async {
            mixed.wait_for_progress().await;
            for program in [None, Some(older.as_path())] {
                for node in 0..3 {
                    swap_binary(scene.cluster, node, program).await;
                    scene.load.wait_for_ops(OPERATIONS_BETWEEN).await?;
                    mixed.wait_for_progress().await;
                }
            }
            Ok::<(), Inconclusive>(())
        }))
        .await
    });
    assert_no_repeated_operation_failed(&shared.await);
}
upgrade_test!(upgrade_and_rollback_under_load_are_linearizable);

pub(crate) async fn version(cluster: &Cluster) -> u64 {
    let told = cluster.kvstore(&["cluster", "upgrade", "--output", "json"]).await;
    let told: Value = serde_json::from_str(&told.expect("it answers")).expect("JSON");
    told["version"].as_u64().expect("a number")
}

async fn new_features_are_enabled_after_the_last_node_is_upgraded(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&at_previous_version(older.clone()).whole()).await;
    wait_for_version(&cluster, NEWEST - 1).await;
    for node in 0..3 {
        // Below version 8, `keep_ttl` creates a missing key.
        cluster.done(&["put", &format!("missing/{node}"), "1", "--keep-ttl"]).await;
        assert_eq!(version(&cluster).await, NEWEST - 1);
        swap_binary(&mut cluster, node, None).await;
        if node < 2 {
            // The command succeeds without effect until the node has reported its release.
            let deadline = std::time::Instant::now() + crate::WAIT_TIMEOUT;
            let is_refused = |error: String| error.contains("the cluster stays at version 7");
            while !cluster.kvstore(&["cluster", "upgrade", "--now"]).await.is_err_and(is_refused) {
                assert!(std::time::Instant::now() < deadline, "the last node is old");
            }
        }
    }
    // A node announces its supported cluster version shortly after it is ready.
    cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
    assert_eq!(version(&cluster).await, NEWEST);
    let error = cluster.kvstore(&["put", "missing", "1", "--keep-ttl"]).await.expect_err("strict");
    assert!(error.contains("KEY_NOT_FOUND"), "{error}");

    // Each node persists the cluster version, so that an older binary refuses to start.
    let noted = async |node: usize| {
        let file = cluster.nodes[node].path("data").join("identity.json");
        std::fs::read_to_string(file)
            .expect("a file")
            .contains(&format!("\"cluster-version\":{NEWEST}"))
    };
    let deadline = std::time::Instant::now() + crate::WAIT_TIMEOUT;
    while !noted(0).await {
        assert!(std::time::Instant::now() < deadline, "the node does not note the version");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    cluster.stop_node(0).await;
    cluster.nodes[0].program = older;
    cluster.nodes[0].set(VERSION_MAX, PREVIOUS);
    cluster.nodes[0].start();
    assert_eq!(cluster.nodes[0].ended().await.code(), Some(4), "no restart helps");
    assert!(cluster.nodes[0].has_logged(&format!("belongs to a cluster with version {NEWEST}")));
}
upgrade_test!(new_features_are_enabled_after_the_last_node_is_upgraded);

/// A node of the previous release would reject the write while applying it, and so diverge.
async fn full_tenant_may_shrink_a_value_only_after_the_upgrade(older: PathBuf) {
    let _turn = TURN.lock().await;
    let mut cluster = Cluster::start(&at_previous_version(older).whole()).await;
    let (large, small) = ("7".repeat(600), "7".repeat(100));
    cluster.kvstore_until_ok(&["history", "enable", "--prefix=t/"]).await;
    cluster.kvstore_until_ok(&["quota", "set", "--prefix=t/", "--max-bytes=1000"]).await;
    cluster.done(&["put", "t/a", &large]).await;

    let shrink = ["put", "t/a", &small];
    for node in 0..3 {
        swap_binary(&mut cluster, node, None).await;
        let name = cluster.nodes[node].name.clone();
        cluster.kvstore_until_ok(&["shard", "move-leader", "0", &name]).await;
        let error = cluster.kvstore(&shrink).await.expect_err("the cluster has version 7");
        assert!(error.contains("QUOTA"), "{error}");
    }

    cluster.kvstore_until_ok(&["cluster", "upgrade", "--now"]).await;
    cluster.kvstore_until_ok(&shrink).await;
    cluster.done(&["cluster", "check"]).await;
}
upgrade_test!(full_tenant_may_shrink_a_value_only_after_the_upgrade);

/// Key groups give a new cluster version 7 before its members have reported their releases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn new_cluster_with_key_groups_reaches_the_newest_version() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).with(&[("KVSTORE_HASHRING_KEYGROUPSEGMENTS", "1")]);
    let cluster = Cluster::start(&setup).await;

    wait_for_version(&cluster, NEWEST).await;
}

pub(crate) async fn wait_for_version(cluster: &Cluster, expected: u64) {
    let deadline = std::time::Instant::now() + crate::WAIT_TIMEOUT;
    while version(cluster).await != expected {
        assert!(std::time::Instant::now() < deadline, "the cluster version is not {expected}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}
