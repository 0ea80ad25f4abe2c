//! Many small patches of large documents must neither stop a replica nor make replicas diverge.

use std::time::{Duration, Instant};

use futures::future::join_all;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{Consistency, GetRequest, PatchRequest, get_response, patch_request};
use serde_json::{Map, Value, json};

use crate::WAIT_TIMEOUT;
use crate::data::large_writes::answered;
use crate::support::cluster::{Cluster, Setup};
use crate::support::process::Process;
use crate::support::scenario::TURN;

const DOCUMENTS: usize = 4;

/// Together, these patches write more than one engine batch can hold. `KVSTORE_TEST_LOAD` multiplies
/// their number.
const PATCHES: usize = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn concurrent_patches_of_large_documents_leave_all_replicas_equal() {
    let _turn = TURN.lock().await;
    let factor: usize =
        std::env::var("KVSTORE_TEST_LOAD").map_or(1, |it| it.parse().expect("a number"));
    let mut cluster = Cluster::start(&Setup::of(3).shards(1)).await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        let address = format!("http://{}", node.grpc);
        clients.push(KvServiceClient::connect(address).await.expect("it listens"));
    }
    let patch = async |number: usize, bytes: usize| {
        let merge = json!({number.to_string(): "x".repeat(bytes)}).to_string();
        let request = PatchRequest {
            key: (number % DOCUMENTS).to_string(),
            patch: Some(patch_request::Patch::Merge(merge)),
            request_id: Some(number.to_string()),
            create: true,
            if_version: None,
            ..Default::default()
        };
        let client = &clients[number % clients.len()];
        let response = answered(async || client.clone().patch(request.clone()).await).await;
        response.expect("it applies").into_inner().version
    };
    let total = DOCUMENTS + PATCHES * factor;
    join_all((0..DOCUMENTS).map(|number| patch(number, 1_030_000))).await;
    let mut versions = join_all((DOCUMENTS..total).map(|number| patch(number, 1))).await;
    versions.sort_unstable();
    assert!(versions.windows(2).all(|pair| pair[0] + 1 == pair[1]), "each patch applies once");

    for key in 0..DOCUMENTS {
        let read = async |node: usize, consistency: Consistency| {
            let request =
                GetRequest { key: key.to_string(), consistency: consistency.into(), pointer: None };
            let response =
                answered(async || clients[node].clone().get(request.clone()).await).await;
            response.expect("it exists").into_inner()
        };
        let latest = read(0, Consistency::Linearizable).await;
        let Some(get_response::Content::Value(text)) = &latest.content else { panic!("not JSON") };
        let members: Map<String, Value> = serde_json::from_str(text).expect("an object");
        assert_eq!(members.len(), total / DOCUMENTS, "a patch is lost");
        for node in 0..clients.len() {
            let deadline = Instant::now() + 4 * WAIT_TIMEOUT;
            while read(node, Consistency::Stale).await != latest {
                assert!(Instant::now() < deadline, "node {node} differs: {}", cluster.tails());
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    assert!(!cluster.nodes.iter_mut().any(Process::has_ended), "{}", cluster.tails());
}
