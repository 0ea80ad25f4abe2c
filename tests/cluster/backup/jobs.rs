//! Tests StartBackup and ListBackups through different nodes, and the loss of a backup's node.

use std::fs;
use std::time::Instant;

use kvstore_net::proto::admin::admin_service_client::AdminServiceClient;
use kvstore_net::proto::admin::{
    ListBackupsRequest, ListBackupsResponse, SplitClusterRequest, StartBackupRequest,
    StartBackupResponse,
};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::WAIT_TIMEOUT;
use crate::backup::faults::fill;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;
use crate::support::process::Process;
use crate::support::scenario::TURN;
use crate::watch::mirror::read;

async fn connect(node: &Process) -> AdminServiceClient<Channel> {
    AdminServiceClient::connect(format!("http://{}", node.grpc)).await.expect("the node listens")
}

/// Calls StartBackup, and retries during elections.
pub(crate) async fn start(node: &Process) -> Result<StartBackupResponse, Status> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match connect(node).await.start_backup(StartBackupRequest {}).await {
            Err(status)
                if status.code() != Code::FailedPrecondition && Instant::now() < deadline =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result.map(tonic::Response::into_inner),
        }
    }
}

/// Waits for a running backup to end, and then creates a new backup with StartBackup.
pub(crate) async fn create(node: &Process) {
    let before = list_until(node, |page| page.running.is_none()).await.total;
    start(node).await.expect("the backup starts");
    let page = list_until(node, |page| page.running.is_none()).await;
    assert!(page.total > before && page.last_failure.is_none(), "{page:?}");
}

async fn list_until(
    node: &Process,
    holds: impl Fn(&ListBackupsResponse) -> bool,
) -> ListBackupsResponse {
    let (mut admin, deadline) = (connect(node).await, Instant::now() + 2 * WAIT_TIMEOUT);
    loop {
        let page =
            admin.list_backups(ListBackupsRequest::default()).await.expect("a page").into_inner();
        if holds(&page) {
            return page;
        }
        assert!(Instant::now() < deadline, "{page:?}\n{}", node.tail());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn all_nodes_share_one_backup_which_survives_its_node_and_restores() {
    let _turn = TURN.lock().await;
    let mut cluster =
        Cluster::start(&Setup::of(5).with(&[("KVSTORE_BACKUP_URL", "../target")])).await;
    fill(&cluster).await;
    let (stored, _) = read(&cluster.client(0)).await;
    // A prune's claim keeps the backup waiting.
    let target = cluster.nodes[0].path("../target");
    let claim = target.join("running/prune-1");
    fs::create_dir_all(target.join("running"))
        .and_then(|()| fs::write(&claim, ""))
        .expect("written");

    let leader = cluster.meta_leader().await;
    let running = start(&cluster.nodes[leader]).await.expect("started").running;
    for node in &cluster.nodes {
        list_until(node, |page| page.running == running).await;
        let again = start(node).await.expect("it is running");
        assert!(again.already_running && again.running == running, "{again:?}");
    }
    cluster.kill_node(leader);
    fs::remove_file(claim).expect("removed");
    for node in cluster.nodes.iter().filter(|node| node.is_running()) {
        let page = list_until(node, |page| page.running.is_none()).await;
        assert!(
            page.total == 1 && page.backups[0].consistent && page.last_failure.is_none(),
            "{page:?}"
        );
    }

    let restored = Cluster::start(&Setup::of(1)).await;
    restored.done(&["backup", "restore", target.to_str().expect("text")]).await;
    assert!(read(&restored.client(0)).await.0 == stored, "the restored keys differ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn backup_that_races_the_split_restores() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(3).whole().with(&[("KVSTORE_BACKUP_URL", "../target")]);
    let cluster = Cluster::start(&setup).await;
    fill(&cluster).await;
    let (node, (stored, _)) = (&cluster.nodes[0], read(&cluster.client(0)).await);
    start(node).await.expect("started");
    connect(node).await.split_cluster(SplitClusterRequest::default()).await.expect("started");
    let page = list_until(node, |page| page.running.is_none()).await;
    assert!(page.total == 1 && page.last_failure.is_none(), "{page:?}");

    let restored = Cluster::start(&Setup::of(1)).await;
    restored.done(&["backup", "restore", node.path("../target").to_str().expect("text")]).await;
    assert!(read(&restored.client(0)).await.0 == stored, "the restored keys differ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn schedule_runs_on_a_standalone_node() {
    let _turn = TURN.lock().await;
    let setup = Setup::of(1).with(&[("KVSTORE_BACKUP_URL", "../target")]);
    let cluster = Cluster::start(&setup).await;
    fill(&cluster).await;
    cluster.done(&["backup", "schedule", "--every", "31d"]).await;
    let page = list_until(&cluster.nodes[0], |page| page.total > 0).await;
    assert!(page.backups[0].scheduled == Some(true) && page.last_failure.is_none(), "{page:?}");
}
