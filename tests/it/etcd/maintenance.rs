//! Tests Status, MemberList, Alarm, Defragment and the health endpoints.

use kvstore_net::proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use kvstore_net::proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use kvstore_net::proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, DefragmentRequest, MemberListRequest, StatusRequest,
    StatusResponse,
};
use tonic::Code;

use super::support::{EtcdNode, put, revision};
use crate::support::node::eventually;

async fn status(node: &EtcdNode) -> StatusResponse {
    let response = MaintenanceClient::new(node.channel().await).status(StatusRequest {}).await;
    response.expect("a status").into_inner()
}

async fn alarm(
    node: &EtcdNode,
    action: AlarmAction,
    member_id: u64,
) -> Result<Vec<AlarmMember>, Code> {
    let request =
        AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
    let response = MaintenanceClient::new(node.channel().await).alarm(request).await;
    response.map(|it| it.into_inner().alarms).map_err(|status| status.code())
}

/// Returns the status and the body of a GET request.
async fn probe(node: &EtcdNode, path: &str) -> String {
    let response = reqwest::get(node.url(path)).await.expect("a response");
    format!("{} {}", response.status().as_u16(), response.text().await.expect("a body"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_member_list_agree_and_survive_a_restart() {
    let mut node = EtcdNode::start().await;
    let before = status(&node).await;
    node.kv().await.put(put("key", [0; 10_000])).await.expect("the put succeeds");

    let after = status(&node).await;
    let header = after.header.expect("a header");
    assert_eq!((revision(before.header), header.revision), (1, 2));
    assert_eq!(
        (&*after.version, after.leader, &after.errors[..]),
        ("3.7.0", header.member_id, &[][..])
    );
    assert!(after.raft_term > 0 && after.raft_term == header.raft_term, "{after:?}");
    assert!(after.raft_index >= after.raft_applied_index, "{after:?}");
    assert!(after.raft_applied_index > before.raft_applied_index, "{after:?}");
    assert!(after.db_size >= after.db_size_in_use && after.db_size_in_use >= 10_000, "{after:?}");

    node.node.stop().await;
    node.node.open().await;
    let mut cluster = ClusterClient::new(node.channel().await);
    let listed = cluster.member_list(MemberListRequest { linearizable: true }).await;
    let listed = listed.expect("the members").into_inner();
    let [member] = &listed.members[..] else { panic!("{listed:?}") };
    assert_eq!(listed.header.map(|it| it.cluster_id), Some(header.cluster_id));
    assert_eq!((member.id, &member.client_ur_ls[..]), (header.member_id, &[node.url("")][..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthy_node_has_no_alarm_and_passes_all_probes() {
    let node = EtcdNode::start().await;
    let member_id = status(&node).await.leader;

    assert_eq!(alarm(&node, AlarmAction::Activate, member_id).await, Err(Code::Unimplemented));
    assert_eq!(alarm(&node, AlarmAction::Get, 0).await, Ok(Vec::new()));
    assert_eq!(alarm(&node, AlarmAction::Deactivate, member_id).await, Ok(Vec::new()));
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    maintenance.defragment(DefragmentRequest {}).await.expect("there is nothing to do");

    for (path, expected) in [
        ("/version", r#"200 {"etcdserver":"3.7.0","etcdcluster":"3.7.0","storage":"3.7.0"}"#),
        ("/health", r#"200 {"health":"true","reason":""}"#),
        ("/health?serializable=true", r#"200 {"health":"true","reason":""}"#),
        ("/livez", "200 ok\n"),
        ("/readyz", "200 ok\n"),
        ("/readyz/linearizable_read?verbose", "200 [+]linearizable_read ok\nok\n"),
        ("/livez?verbose&exclude=serializable_read", "200 ok\n"),
        ("/livez/linearizable_read", "404 404 page not found\n"),
    ] {
        assert_eq!(probe(&node, path).await, expected, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_raises_nospace() {
    // A node cannot create its files on a full disk, so the limit is raised for a restart.
    let mut node = EtcdNode::start().await;
    node.node.stop().await;
    node.node.set("kvstore.storage.disk-free-min=1TB");
    node.node.open().await;
    eventually("the alarm is raised", async || {
        alarm(&node, AlarmAction::Get, 0).await != Ok(Vec::new())
    })
    .await;

    let status = status(&node).await;
    let member_id = status.leader;
    let raised = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    assert_eq!(alarm(&node, AlarmAction::Get, 0).await, Ok(vec![raised]));
    assert_eq!(status.errors, [format!("memberID:{member_id} alarm:NOSPACE")]);
    assert_eq!(
        alarm(&node, AlarmAction::Deactivate, member_id).await,
        Err(Code::FailedPrecondition)
    );

    assert_eq!(
        probe(&node, "/health").await,
        "503 {\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"
    );
    assert!(probe(&node, "/health?exclude=NOSPACE&serializable=true").await.starts_with("200"));
    assert_eq!(probe(&node, "/livez").await, "200 ok\n");
}
