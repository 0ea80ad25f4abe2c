//! Changes the shard count of real clusters under load. `tests/system/drills/resharding.py` adds
//! security, crashes and more data.

use std::path::PathBuf;

use crate::membership::members::assert_no_repeated_operation_failed;
use crate::operations::upgrade::{at_previous_version, upgrade_test, upgrade_to_newest};
use crate::support::cluster::Cluster;
use crate::support::mixed::MixedLoad;
use crate::support::scenario::{Scene, run};

async fn reshard(cluster: &mut Cluster, shards: u32) {
    cluster.kvstore_until_ok(&["cluster", "split", &format!("--shards={shards}"), "--yes"]).await;
    cluster.shards = shards;
    cluster.all_settle().await;
}

async fn sixteen_shards_are_merged_after_an_upgrade(older: PathBuf) {
    let setup = at_previous_version(older).shards(16);
    let mut is_done = false;
    let shared = run("upgrade and merge", setup, async |scene: &mut Scene<'_>| {
        if std::mem::replace(&mut is_done, true) {
            return Ok(());
        }

        let mixed = MixedLoad::new(scene.cluster);
        Box::pin(mixed.during(async {
            upgrade_to_newest(scene.cluster, &mixed).await;
            for shards in [3, 1] {
                reshard(scene.cluster, shards).await;
                mixed.wait_for_progress().await;
            }
        }))
        .await;

        scene.cluster.done(&["cluster", "check"]).await;
        Ok(())
    });
    assert_no_repeated_operation_failed(&shared.await);
}
upgrade_test!(sixteen_shards_are_merged_after_an_upgrade);
