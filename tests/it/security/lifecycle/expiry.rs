//! Tests how connections and streams end when a client certificate expires.

use futures::{StreamExt as _, stream};
use kvstore_net::proto::etcd::etcdserverpb as etcd;
use kvstore_net::proto::v1::WatchRequest;
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::tls::connect_secured;
use rustls::HandshakeKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tonic::{Code, Streaming};

use super::pki::{admin, expiring};
use super::site::{Site, await_log, can_write, endpoint, with_token};
use crate::support::node::{WAIT_TIMEOUT, eventually};

/// Returns the remaining messages of a stream, which must end with UNAVAILABLE and `text`.
async fn until_unavailable<T>(mut stream: Streaming<T>, text: &str) -> Vec<T> {
    let mut messages = Vec::new();
    loop {
        match timeout(WAIT_TIMEOUT, stream.message()).await.expect("the stream ends") {
            Ok(message) => messages.push(message.expect("an error ends the stream")),
            Err(status) => {
                assert_eq!(status.code(), Code::Unavailable, "{status}");
                assert!(status.message().contains(text), "{status}");
                return messages;
            }
        }
    }
}

fn create_watch(watch_id: i64, key: &'static str) -> etcd::WatchRequest {
    let create = etcd::WatchCreateRequest { watch_id, key: key.into(), ..Default::default() };
    etcd::WatchRequest {
        request_union: Some(etcd::watch_request::RequestUnion::CreateRequest(create)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn streams_end_resumably_and_connections_close_on_all_ports() {
    let site = Site::start(&[]);
    let token = site.token();
    let lasting = site.open(&site.etcd, &site.ca.issue(admin())).await;
    let holder = site.ca.issue(expiring(admin(), 12));

    // A token does not keep the streams of an expired certificate open.
    let channel = site.open(&site.server.grpc, &holder).await;
    let mut native = KvServiceClient::new(channel.clone());
    let session = native.session(stream::pending()).await.expect("a session");
    let request = WatchRequest { keys: vec!["idle".to_owned()], ..WatchRequest::default() };
    let watch = native.watch(with_token(&token, request)).await.expect("a watch");

    let config = site.config(Some(&holder));
    let mut http1 = connect_secured(&endpoint(&site.server.http), &config).await.expect("TLS");
    http1.write_all(b"GET /api/v1/whoami HTTP/1.1\r\nhost: localhost\r\n\r\n").await.expect("sent");

    let requests =
        stream::iter([create_watch(1, "idle"), create_watch(2, "k")]).chain(stream::pending());
    let mut watches = etcd::watch_client::WatchClient::new(site.open(&site.etcd, &holder).await);
    let mut watches =
        watches.watch(with_token(&token, requests)).await.expect("a stream").into_inner();
    for _ in 0..2 {
        assert!(watches.message().await.expect("a response").expect("open").created);
    }
    assert!(can_write(&channel).await);
    let event = watches.message().await.expect("an event").expect("open");
    let revision = event.header.expect("a header").revision;
    let compaction = etcd::CompactionRequest { revision, physical: false };
    etcd::kv_client::KvClient::new(lasting).compact(compaction).await.expect("compacted");

    until_unavailable(session.into_inner(), "without a response were not started").await;
    let messages = until_unavailable(watch.into_inner(), "is expiring").await;
    assert!(!messages.last().expect("a final token").token.is_empty());
    let last = until_unavailable(watches, "server stopped").await;
    let last: Vec<_> =
        last.iter().map(|it| (it.watch_id, it.header.expect("a header").revision)).collect();
    assert_eq!(last, [(1, revision)], "only the watch behind the compaction is advanced");

    let mut response = String::new();
    timeout(WAIT_TIMEOUT, http1.read_to_string(&mut response))
        .await
        .expect("closed")
        .expect("cleanly");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    eventually("the expiry", async || holder.has_expired()).await;
    assert!(!can_write(&channel).await);
    assert!(!site.accepts_config(&config).await);
    await_log(&site.server, &["has expired", "CN=admin", &holder.serial()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_sessions_without_a_certificate_are_resumed() {
    let site = Site::start(&[]);
    let holder = site.ca.issue(admin());

    for version in rustls::ALL_VERSIONS {
        for (holder, second) in
            [(None, HandshakeKind::Resumed), (Some(&holder), HandshakeKind::Full)]
        {
            let config = site.config_for(version, holder);
            assert_eq!(site.accepts_config(&config).await, holder.is_some());
            let stream = connect_secured(&endpoint(&site.server.grpc), &config).await.expect("TLS");
            assert_eq!(stream.get_ref().1.handshake_kind(), Some(second), "{version:?}");
        }
    }
}
