//! Quotas in restore points.

use super::super::quotas::{add_full_tenant, assert_full_tenant};
use super::{Archived, SPLIT, TestNode, succeed, warned};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_has_the_quotas_of_its_time() {
    let archived = Archived::start().await;
    add_full_tenant(&archived.node).await;
    let time = archived.point().await;
    succeed(&archived.node, "quota delete --pattern t:*:");

    let restored = TestNode::with(&SPLIT).await;
    warned(archived.backup(&restored, "restore", &format!("--at {time}")));
    assert_full_tenant(&restored).await;
}
