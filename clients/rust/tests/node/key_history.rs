//! Comments in sessions and optimistic transactions, and a rollback that fails halfway.

use kvstore_client::{ErrorKind, KeyVersion, Result};

use crate::node;

#[tokio::test]
async fn sessions_and_transactions_send_their_comments() -> Result<()> {
    let client = node::client();
    let key = "commented/k";
    client.enable_history("commented/").await?;

    let session = client.session().await?;
    session.send(client.put(key, &1).comment("put")).await?.await?;
    session.send(client.merge_patch(key, &2).comment("patch")).await?.await?;
    session.send(client.batch_put([(key, 3)]).comment("batch")).await?.await?;
    session.send(client.delete(key).comment("delete")).await?.await?;
    client.transact(|t| async move { t.comment("transact").and(t.put(key, &4)) }).await?;

    let versions = client.history(key).page_size(2).await?;
    let comments: Vec<_> = versions.iter().map(KeyVersion::comment).collect();
    assert_eq!(comments, ["transact", "delete", "batch", "patch", "put"]);
    Ok(())
}

#[tokio::test]
async fn interrupted_rollback_reports_its_progress_and_can_be_planned_again() -> Result<()> {
    let client = node::client();
    client.enable_history("halfway/").await?;
    client.put("halfway/mark", &0).await?;
    let time = client.history("halfway/mark").await?[0].time();
    while time.elapsed().unwrap_or_default().as_millis() == 0 {
        tokio::task::yield_now().await;
    }

    for numbers in [0..10_000, 10_000..10_500] {
        client.batch_put(numbers.map(|number| (format!("halfway/{number:05}"), 1))).await?;
    }
    let plan = client.plan_rollback("halfway/", time).await?;
    let rest = plan.pages.last().expect("a page").len();
    assert!(plan.pages.len() > 1);

    client.put("halfway/10499", &2).await?;
    let error = client.apply_rollback(plan).await.expect_err("the last key has changed");
    assert_eq!(error.kind(), ErrorKind::VersionMismatch);
    assert_eq!(error.metadata()["restored"], (10_500 - rest).to_string());

    let plan = client.plan_rollback("halfway/", time).await?;
    assert_eq!(client.apply_rollback(plan).await?, rest);
    assert_eq!(client.count().prefix("halfway/").await?, 1);
    Ok(())
}
