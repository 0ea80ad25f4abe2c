//! Sessions keep the order of each key's writes while the leader changes.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures::future::{join, join_all};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_net::proto::v1::{PutRequest, SessionRequest, put_request};
use tonic::Code;
use tonic::transport::Channel;

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

const KEYS: u64 = 64;
const PUTS: u64 = 4_096;
const LEADER_MOVES: usize = 18;

/// Pipelines puts that cycle through the keys, and asserts that each key's versions increase in the
/// order of the requests. Returns the number of acknowledged puts.
async fn pipeline(client: &mut KvServiceClient<Channel>, prefix: String) -> usize {
    let requests = (0..PUTS).map(move |id| {
        let key = format!("{prefix}/{}", id % KEYS);
        let content = Some(put_request::Content::Value(id.to_string()));
        let put = PutRequest { key, content, ..PutRequest::default() };
        SessionRequest { id, operation: Some(Operation::Put(put)) }
    });
    let session = client.session(tokio_stream::iter(requests)).await;
    let mut responses = session.expect("the session opens").into_inner();

    let mut versions = BTreeMap::new();
    while let Some(response) = responses.message().await.expect("the session stays open") {
        match response.result {
            Some(Response::Put(put)) => _ = versions.insert(response.id, put.version),
            // A slow machine can turn a transfer into an election.
            Some(Response::Status(status)) if Code::from(status.code) != Code::Internal => {}
            other => panic!("put {} returned {other:?}", response.id),
        }
    }

    let mut latest = BTreeMap::new();
    for (id, version) in &versions {
        let earlier = latest.insert(id % KEYS, version);
        assert!(earlier < Some(version), "put {id} got version {version} after {earlier:?}");
    }
    versions.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn pipelined_puts_keep_their_order_while_the_leader_moves() {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(&Setup::of(3).whole()).await;
    let is_done = Cell::new(false);

    let operator = async {
        for node in cluster.nodes.iter().cycle().take(LEADER_MOVES) {
            cluster.kvstore_until_ok(&["shard", "move-leader", "0", &node.name]).await;
        }
        is_done.set(true);
    };
    let write_through = async |position: usize| {
        let node = &cluster.nodes[position];
        let address = format!("http://{}", node.grpc);
        let mut client = KvServiceClient::connect(address).await.expect("the node listens");

        let mut acknowledged = 0;
        while !is_done.get() {
            acknowledged += pipeline(&mut client, node.name.clone()).await;
        }
        assert!(acknowledged as u64 >= PUTS / 2, "{} stored {acknowledged} puts", node.name);
    };
    join(operator, join_all((0..3).map(write_through))).await;
}
