//! The history of keys in backups and restore points.

use kvstore_net::proto::admin::{BeginBackupRequest, EndBackupRequest};
use kvstore_net::proto::v1::history_service_client::HistoryServiceClient;
use kvstore_net::proto::v1::{KeyVersion, ListVersionsRequest};
use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::*;

async fn versions(node: &TestNode, prefix: &str) -> Vec<KeyVersion> {
    let request = ListVersionsRequest { prefix: prefix.to_owned().into(), ..Default::default() };
    let mut client = HistoryServiceClient::new(node.channel().await);
    client.list_versions(request).await.expect("a page").into_inner().versions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_restored_into_another_layout_or_rejected() {
    let archived = Archived::start().await;
    let source = &archived.node;
    for line in [
        "put other 1",
        "history enable --prefix user/ --versions 3",
        "history enable --prefix brief",
        "put user/a 1 --comment first",
        "put user/a 2",
        "delete user/in-base",
        "put brief 1 --ttl 2s",
    ] {
        succeed(source, line);
    }
    warned(archived.backup(source, "create", "--name b"));
    let in_backup = versions(source, "user/").await;
    assert_eq!(in_backup.len(), 4);

    let older_client = source.admin().await.begin_backup(BeginBackupRequest::default()).await;
    let run = older_client.expect("a released client can still back up").into_inner().run;
    let end = EndBackupRequest { run, ..EndBackupRequest::default() };
    source.admin().await.end_backup(end).await.expect("ended");

    succeed(source, "put user/a 3");
    succeed(source, "put user/a 4");
    let at = format!("--at {}", archived.point().await);
    let at_point = versions(source, "user/").await;

    for (options, expected) in [("--name b --count-age", in_backup), (&at, at_point)] {
        let target = TestNode::with(&SPLIT).await;
        succeed(&target, "history enable --prefix other");
        succeed(&target, "history enable --prefix user/a");

        let started_ms = SystemClock.now().as_millis();
        let (out, err) = warned(archived.backup(&target, "restore", options));
        assert!(out.contains("2 history policies"), "{out}");
        assert!(err.contains(r#"replaces the cluster's history policy of "user/a""#), "{err}");
        assert_eq!(versions(&target, "user/").await, expected);

        eventually("the expiry and the backfill are recorded", || async {
            versions(&target, "brief").await.len() == 2
                && versions(&target, "other").await.len() == 1
        })
        .await;

        // The restore point may already have the expiry.
        let expired_ms = versions(&target, "brief").await[0].time_ms;
        assert!(expired_ms >= started_ms || options == at, "{expired_ms} is before {started_ms}");

        // A partial restore is an ordinary write.
        succeed(&target, "delete other");
        warned(archived.backup(&target, "restore", "--name b --prefix other"));
        assert_eq!(versions(&target, "other").await.len(), 3);
    }

    let target = TestNode::with(&["kvstore.etcd.enabled=true", "kvstore.etcd.port=0"]).await;
    let error = archived.backup(&target, "restore", "--name b").failed(1);
    assert!(error.contains("etcd mode cannot store"), "{error}");
    succeed(&target, "put still-open 1");
}
