//! A prune that cannot write its claim frees space without endangering a concurrent backup.

use std::sync::Arc;

use super::tests::store;
use super::*;

/// Stores the backups `a` and `b`, and returns a retention that keeps only `b`.
async fn fill(target: &BackupTarget) -> Retention {
    store(target, "a", 1).await;
    store(target, "b", 2).await;
    RetentionPolicy { last: 1, ..RetentionPolicy::default() }.into()
}

#[tokio::test]
async fn manifests_but_no_tables_are_removed_without_a_claim() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let target = BackupTarget::open(directory.path().to_str().expect("text"), None).await;
    let target = target.expect("opens");
    let keep = fill(&target).await;
    std::fs::write(directory.path().join("running"), "").expect("blocks all claims");

    let error = prune_cluster(&target, None, keep, false).await.expect_err("has no claim");

    assert!(error.message().contains("backups: 1"), "{error}");
    assert_eq!(list(&target).await.expect("lists").len(), 1);
    assert_eq!(target.list("tables").await.expect("lists").len(), 3);
}

#[tokio::test]
async fn files_are_removed_once_the_claim_fits_unless_a_backup_is_running() {
    for (is_backup_running, files) in [(false, 2), (true, 0)] {
        let target = BackupTarget::in_memory(Arc::default(), None).await.expect("opens");
        let keep = fill(&target).await;
        if is_backup_running {
            Claim::new(&target, ClaimKind::Create).await.expect("writes");
        }

        let summary = prune_full_target(&target, None, keep).await.expect("prunes").summary;

        assert!(summary.removed == ["a"] && summary.kept == ["b"], "{summary:?}");
        assert_eq!((summary.postponed, summary.files), (is_backup_running, files));
    }
}
