//! Tests a backup target that two clusters share.

use std::sync::Arc;

use futures::future::join;

use super::tests::store_for;
use super::*;

const OURS: Uuid = Uuid::from_u128(1);
const THEIRS: Uuid = Uuid::from_u128(2);
const KEEP_ONE: RetentionPolicy = RetentionPolicy { last: 1, hourly: 0, daily: 0, weekly: 0 };

async fn shared_target() -> BackupTarget {
    let target = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
    // The backups a and c have the same SSTables, as after the restore of a node copy.
    for (cluster, name, number) in
        [(OURS, "a", 1), (OURS, "b", 2), (THEIRS, "c", 1), (THEIRS, "d", 3)]
    {
        store_for(cluster, &target, name, number).await;
    }
    target
}

#[tokio::test]
async fn prune_keeps_the_backups_and_shared_files_of_another_cluster() {
    let target = shared_target().await;

    let pruned = prune_cluster(&target, Some(OURS), KEEP_ONE.into(), false).await;

    let pruned = pruned.expect("prunes").summary;
    assert_eq!(pruned.removed, ["a"]);
    assert_eq!(pruned.files, 1, "only the checkpoint file is unreferenced");
}

#[tokio::test]
async fn name_is_reserved_for_one_cluster_until_its_backup_ends() {
    let target = shared_target().await;
    let reserve = |name, cluster| Claim::reserve_name(&target, name, cluster);

    reserve("c", OURS).await.expect_err("the backup exists");
    let (ours, theirs) = join(reserve("race", OURS), reserve("race", THEIRS)).await;
    assert!(ours.is_err() || theirs.is_err());

    let _interrupted = reserve("nightly", OURS).await.expect("the name is free");
    reserve("nightly", THEIRS).await.expect_err("the name is reserved");
    let retry = reserve("nightly", OURS).await.expect("the same cluster may retry");
    retry.end(&target).await;
    reserve("nightly", THEIRS).await.expect("the name is free again");
}
