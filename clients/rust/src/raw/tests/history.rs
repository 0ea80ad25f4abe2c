//! Rollbacks that a quota rejects.

use std::collections::HashSet;

use prost::Message as _;

use super::client;
use super::fake::{FakeNode, Step};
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
    let node = FakeNode::start(&[FULL, Step::Succeed, FULL]);
    assert_eq!(client(&[&node.endpoint]).apply_rollback(plan(), None).await.ok(), Some(2));

    let decode = |message| pb::RollbackRequest::decode(message).expect("a valid request");
    let requests: Vec<_> = node.take("Rollback").into_iter().map(|it| decode(it.message)).collect();
    let keys: Vec<_> = requests.iter().map(|it| it.steps[0].key.as_str()).collect();
    assert_eq!(keys, ["a", "b", "a", "a"]);
    assert_eq!(requests.iter().map(|it| &it.request_id).collect::<HashSet<_>>().len(), 4);
}

#[tokio::test]
async fn page_over_quota_is_retried_only_after_progress_and_not_forever() {
    let node = FakeNode::start(&[FULL, FULL]);
    let client = client(&[&node.endpoint]);
    let failure = client.apply_rollback(plan(), None).await.expect_err("nothing was freed");
    assert_eq!((failure.reason.as_str(), node.take("Rollback").len()), ("QUOTA", 2));

    node.script(&[Step::Succeed]);
    node.script(&[FULL; 100]);
    let failure = client.apply_rollback(plan(), None).await.expect_err("the tenant stays full");
    assert_eq!((failure.reason.as_str(), failure.metadata["restored"].as_str()), ("QUOTA", "1"));
}
