//! Tests of the limits on the resources that a gRPC client of the peer service can hold.

use futures::stream::{iter, pending};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use super::handshake::{connect, shake};
use super::*;
use crate::peers::handshake::ClientHandshake;
use crate::peers::service::PeerServer;
use crate::proto::raft::raft_service_client::RaftServiceClient;
use crate::proto::raft::{ExchangeRequest, Frame, HandshakeRequest};

/// Returns a peer service that is called directly, without a connection.
fn server() -> PeerServer {
    let who = PeerIdentity { node: name("n2"), incarnation: incarnation(2), shards: SHARDS };
    let state = MembershipState::Formed(three());
    let local = LocalPeer::new(who, Secret::new("s3cret"), state, BTreeMap::new(), None);
    PeerService::new(local, fs(), None, CancellationToken::new()).into_server()
}

#[tokio::test(start_paused = true)]
async fn join_without_a_token_is_rejected_before_its_body_arrives() {
    // To get a `Join` request whose body never ends, start a streaming call and rewrite its path.
    let to_join = tower::service_fn(|mut request: http::Request<tonic::body::Body>| {
        *request.uri_mut() = http::Uri::from_static("/kvstore.raft.v1.RaftService/Join");
        tower::Service::call(&mut server(), request)
    });
    let mut client = RaftServiceClient::new(to_join);
    let response = timeout(TEST_TIMEOUT, client.handshake(pending::<HandshakeRequest>())).await;
    let status = response.expect("the server does not wait").expect_err("there is no token");
    assert_eq!(status.code(), Code::Unauthenticated);
}

#[tokio::test(start_paused = true)]
async fn handshakes_time_out_even_if_their_responses_are_not_read() {
    let mut client = RaftServiceClient::new(server());
    let mut unread = Vec::new();
    let busy: Status = loop {
        match client.handshake(pending::<HandshakeRequest>()).await {
            Ok(responses) => unread.push(responses),
            Err(status) => break status,
        }
    };
    assert_eq!(busy.message(), format!("{} handshakes are already in progress", unread.len()));
    sleep(TEST_TIMEOUT).await;
    client.handshake(pending::<HandshakeRequest>()).await.expect("the others have timed out");
}

#[tokio::test]
async fn grpc_message_with_too_many_frames_is_rejected() {
    let receiver = Double::new();
    let (node, caller) = (Node::start(member("n2", 2), &receiver), member("n1", 1));
    let who = PeerIdentity { node: name("n1"), incarnation: incarnation(1), shards: SHARDS };
    let calling = ClientHandshake::new(&who, &caller.standing, Some(&name("n2")));
    let secret = Secret::new(caller.secret);
    let prove = |challenge| calling.prove(&secret, &challenge).expect("a challenge");
    let mut client = connect(&node).await;
    let welcome = shake(&mut client, calling.hello(), prove).await.expect("a member");
    let frames = vec![Frame::default(); 5_000];
    let mut request = Request::new(iter([ExchangeRequest { frames }]));
    request.metadata_mut().insert_bin(TOKEN_HEADER, MetadataValue::from_bytes(&welcome.token));
    let mut replies = client.exchange(request).await.expect("the token is valid").into_inner();
    let status = replies.message().await.expect_err("there are too many frames");
    assert!(status.message().contains("more than 4096 fields"), "{status}");
    assert!(receiver.received().is_empty());
}
