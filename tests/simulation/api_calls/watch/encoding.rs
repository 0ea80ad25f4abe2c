//! Compares the encoded responses that gRPC watchers share with the typed responses of REST.

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::HeaderMap;
use http_body_util::BodyExt as _;
use kvstore_api::call::Call;
use kvstore_core::access::Caller;
use kvstore_core::error::Result;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::kv_service_server::KvServiceServer;
use kvstore_net::proto::v1::put_request::Content;
use kvstore_net::proto::v1::{DeleteRequest, PutRequest, WatchRequest, WatchResponse};
use prost::Message as _;
use tokio::time::resume;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::idle_node;
use crate::api_calls::{Bench, put};

fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a small message").to_be_bytes();
    [&[0], &length[..], message].concat()
}

/// Starts a watch over gRPC, and returns its undecoded body.
async fn grpc_watch(bench: &Bench, request: &WatchRequest) -> Body {
    let request = http::Request::post("/kvstore.v1.KvService/Watch")
        .header("content-type", "application/grpc")
        .body(axum::body::Body::from(framed(&request.encode_to_vec())));
    let response = bench.grpc.clone().oneshot(request.expect("a request")).await;
    response.expect("a response").into_body()
}

/// Returns the next message that is not a heartbeat.
async fn next_frame(body: &mut Body) -> Bytes {
    loop {
        let frame = body.frame().await.expect("a frame").expect("no error");
        let data = frame.into_data().expect("the watch continues");
        if data != framed(&[]) {
            return data;
        }
    }
}

/// A typed watch, and two gRPC watches of the same request.
struct Watches<S> {
    typed: S,
    bodies: [Body; 2],
}

impl<S: Stream<Item = Result<WatchResponse>> + Unpin> Watches<S> {
    /// Compares the responses up to the next token. Returns the last frame of each gRPC watch.
    async fn compare(&mut self) -> [Bytes; 2] {
        loop {
            let plain = self.typed.next().await.expect("a response").expect("no error");
            if plain == WatchResponse::default() {
                continue;
            }
            let [first, second] = &mut self.bodies;
            let frames = [next_frame(first).await, next_frame(second).await];
            let expected = framed(&plain.encode_to_vec());
            assert!(frames.iter().all(|frame| *frame == expected), "token {:?}", plain.token);
            if !plain.token.is_empty() {
                return frames;
            }
        }
    }
}

/// Returns every combination of the watch options. All requests match the key `a/1`.
async fn requests(bench: &Bench) -> Vec<WatchRequest> {
    let all = WatchRequest::default;
    let mut requests = Vec::new();
    for keys in [
        all(),
        WatchRequest { keys: vec!["a/1".into()], ..all() },
        WatchRequest { prefixes: vec!["a/".into()], ..all() },
        WatchRequest { start_key: "a".into(), end_key: "c".into(), ..all() },
    ] {
        let mut watch = bench.kv().watch(keys.clone()).await.expect("it starts").into_inner();
        let token = watch.message().await.expect("no error").expect("a message").token;
        for (state, token) in [(false, ""), (true, ""), (false, token.as_str())] {
            for (keys_only, heartbeats) in
                [(false, false), (false, true), (true, false), (true, true)]
            {
                let token = token.to_owned();
                requests.push(WatchRequest { token, state, keys_only, heartbeats, ..keys.clone() });
            }
        }
    }
    requests
}

#[tokio::test]
async fn shared_encodings_equal_plain_ones_for_every_option() {
    let (bench, _) = idle_node().await;
    resume();
    let requests = requests(&bench).await;
    bench.kv().put(put("a/1")).await.expect("it is stored");
    let mut all = Vec::new();
    for request in requests {
        let bodies = [grpc_watch(&bench, &request).await, grpc_watch(&bench, &request).await];
        let call = Call::new(Caller::OPEN, &HeaderMap::new(), bench.api.limits());
        let typed = bench.api.watch(request, call).await.expect("it starts").boxed();
        let mut watches = Watches { typed, bodies };
        watches.compare().await;
        all.push(watches);
    }
    let raw = Some(Content::Raw(vec![0xff; 1 << 20].into()));
    // Keep all frames cached, so that a watcher could receive a frame of another request or write.
    let mut frames = Vec::new();
    for write in [
        Some(put("a/1")),
        Some(PutRequest { ttl: Some(600), ..put("a/1") }),
        Some(PutRequest { content: raw, ..put("a/1") }),
        None,
    ] {
        if let Some(write) = write {
            bench.kv().put(write).await.expect("it is stored");
        } else {
            let delete = DeleteRequest { key: "a/1".into(), ..DeleteRequest::default() };
            bench.kv().delete(delete).await.expect("it is deleted");
        }
        for watches in &mut all {
            frames.push(watches.compare().await);
        }
    }
    assert!(frames.iter().all(|[first, second]| first.as_ptr() == second.as_ptr()), "not shared");
}

#[tokio::test]
async fn watch_ends_with_the_same_token_and_status_with_and_without_the_routes() {
    let (bench, token) = idle_node().await;
    resume();
    let mut bare = KvServiceClient::new(KvServiceServer::new(bench.api.clone()));
    let watches = [
        bench.kv().watch(WatchRequest::default()).await,
        bare.watch(WatchRequest::default()).await,
    ];
    bench.api.stopping().cancel();
    for watch in watches {
        let mut watch = watch.expect("it starts").into_inner();
        assert_eq!(watch.message().await.expect("no error").expect("a message").token, token);
        let status = watch.message().await.expect_err("the node is stopping");
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert!(!status.details().is_empty());
    }
}
