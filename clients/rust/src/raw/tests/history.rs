//! Rollbacks that a quota rejects, and the checks for cluster version 7.

use std::collections::HashSet;

use prost::Message as _;

use super::fake::Step;
use super::tenants::node_with_version;
use super::{SHORT, client};
use crate::proto::v1 as pb;
use crate::raw::RollbackPlan;

const FULL: Step = Step::OverQuota("t/");

/// Returns a plan with the pages `a` and `b`.
fn plan() -> RollbackPlan {
    let page = |key: &str| vec![pb::RollbackStep { key: key.to_owned(), ..Default::default() }];
    RollbackPlan { pages: vec![page("a"), page("b")], ..Default::default() }
}

#[tokio::test]
async fn page_over_quota_is_deferred_and_retried_with_a_new_request_id() {
    let node = node_with_version(7, &[FULL, Step::Succeed, FULL]);
    assert_eq!(client(&[&node.endpoint]).apply_rollback(plan(), None).await.ok(), Some(2));

    let decode = |message| pb::RollbackRequest::decode(message).expect("a valid request");
    let requests: Vec<_> = node.take("Rollback").into_iter().map(|it| decode(it.message)).collect();
    let keys: Vec<_> = requests.iter().map(|it| it.steps[0].key.as_str()).collect();
    assert_eq!(keys, ["a", "b", "a", "a"]);
    assert_eq!(requests.iter().map(|it| &it.request_id).collect::<HashSet<_>>().len(), 4);
}

#[tokio::test]
async fn page_over_quota_is_retried_only_after_progress_and_not_forever() {
    let node = node_with_version(7, &[FULL, FULL]);
    let client = client(&[&node.endpoint]);
    let failure = client.apply_rollback(plan(), None).await.expect_err("nothing was freed");
    assert_eq!((failure.reason.as_str(), node.take("Rollback").len()), ("QUOTA", 2));

    node.script(&[Step::Succeed]);
    node.script(&[FULL; 100]);
    let failure = client.apply_rollback(plan(), None).await.expect_err("the tenant stays full");
    assert_eq!((failure.reason.as_str(), failure.metadata["restored"].as_str()), ("QUOTA", "1"));
}

#[tokio::test]
async fn fields_that_release_0_6_ignores_are_not_sent_below_cluster_version_7() {
    let node = node_with_version(6, &[]);
    let client = client(&[&node.endpoint]).with_timeout(SHORT * 2);

    let grace = pb::EnableHistoryRequest { grace_seconds: 1, ..Default::default() };
    let pattern = pb::DisableHistoryRequest { pattern: "t/*/".to_owned(), ..Default::default() };
    let failures = tokio::join!(
        async { client.enable_history(grace).await.err() },
        async { client.disable_history(pattern).await.err() },
        async { client.purge_history_prefix("t/".to_owned()).await.err() },
        async { client.read_at(pb::ReadAtRequest::default()).await.err() },
    );
    for failure in <[_; 4]>::from(failures) {
        assert!(failure.expect("the version is too low").is_unsupported());
    }

    client
        .purge_history(crate::proto::v1::PurgeHistoryRequest::default())
        .await
        .expect("a key needs version 6");
}
