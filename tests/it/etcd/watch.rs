//! Tests etcd's Watch service.

use std::collections::BTreeMap;

use kvstore_net::proto::etcd::etcdserverpb::request_op::Request::RequestPut;
use kvstore_net::proto::etcd::etcdserverpb::watch_client::WatchClient;
use kvstore_net::proto::etcd::etcdserverpb::watch_create_request::FilterType;
use kvstore_net::proto::etcd::etcdserverpb::watch_request::RequestUnion;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kvstore_net::proto::etcd::mvccpb::Event;
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status, Streaming};

use super::support::{EtcdNode, assert_error, bytes, delete, put, revision, txn};
use crate::support::node::WAIT_TIMEOUT;

/// Capacity of the queue of unsent requests.
const REQUESTS_MAX: usize = 64;

/// A watch stream.
pub(super) struct Watches {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watches {
    pub(super) async fn open(node: &EtcdNode) -> Self {
        Self::with_metadata(node.channel().await, MetadataMap::new()).await
    }

    pub(super) async fn with_metadata(channel: Channel, metadata: MetadataMap) -> Self {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let request =
            Request::from_parts(metadata, Extensions::new(), ReceiverStream::new(receiver));
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        Self { requests, responses: client.watch(request).await.expect("a stream").into_inner() }
    }

    fn send(&self, request: RequestUnion) {
        self.requests
            .try_send(WatchRequest { request_union: Some(request) })
            .expect("an open stream");
    }

    pub(super) async fn create(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(request));
        let response = self.next().await;
        assert!(response.created, "{response:?}");
        response
    }

    pub(super) async fn try_next(&mut self) -> Result<WatchResponse, Status> {
        let response =
            timeout(WAIT_TIMEOUT, self.responses.message()).await.expect("a response in time");
        Ok(response?.expect("a watch stream ends only with an error"))
    }

    pub(super) async fn next(&mut self) -> WatchResponse {
        self.try_next().await.expect("a response")
    }

    /// Requests progress. Returns its revision, and the events that each watch receives before it.
    pub(super) async fn until_progress(&mut self) -> (i64, BTreeMap<i64, Vec<String>>) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let mut events = BTreeMap::<_, Vec<_>>::new();
        loop {
            let response = self.next().await;
            if response.watch_id == -1 {
                return (revision(response.header), events);
            }
            assert!(!response.events.is_empty(), "{response:?}");
            events
                .entry(response.watch_id)
                .or_default()
                .extend(response.events.iter().map(describe));
        }
    }
}

pub(super) fn watch(key: &str, end: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: bytes(key),
        range_end: bytes(end),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

/// Formats an event as `key=value@revision` or `-key@revision`, followed by any previous value.
fn describe(event: &Event) -> String {
    let kv = event.kv.as_ref().expect("a key");
    let change = match event.r#type() {
        EventType::Put => format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()),
        EventType::Delete => format!("-{}", kv.key.escape_ascii()),
    };
    let previous = event.prev_kv.as_ref().map(|it| format!(" was {}", it.value.escape_ascii()));
    format!("{change}@{}{}", kv.mod_revision, previous.unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_watch_of_a_stream_gets_its_own_events() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    kv.put(put("a", "0")).await.expect("a put");

    let mut stream = Watches::open(&node).await;
    let without = |filter: FilterType| WatchCreateRequest {
        filters: vec![filter.into()],
        ..watch("a", "\0", 0)
    };
    let requests = [
        WatchCreateRequest { prev_kv: true, ..watch("a", "", 0) },
        WatchCreateRequest { watch_id: 1, ..watch("", "\0", 1) },
        without(FilterType::Noput),
        without(FilterType::Nodelete),
        watch("b", "d", 4),
    ];
    for (id, request) in (0..).zip(requests) {
        let created = stream.create(request).await;
        assert_eq!((created.watch_id, revision(created.header)), (id, 2));
        if id == 1 {
            assert_eq!(describe(&stream.next().await.events[0]), "a=0@2");
        }
    }

    kv.txn(txn([put("b", "1"), put("a", "1"), put(b"\xff", "1")].map(RequestPut)))
        .await
        .expect("a txn");
    kv.delete_range(delete("a", "c")).await.expect("a delete");

    let (progress, events) = stream.until_progress().await;
    assert_eq!(progress, 4);
    assert_eq!(events[&0], ["a=1@3 was 0", "-a@4 was 1"]);
    assert_eq!(events[&1], ["b=1@3", "a=1@3", "\\xff=1@3", "-a@4", "-b@4"]);
    assert_eq!(events[&2], ["-a@4", "-b@4"]);
    assert_eq!(events[&3], ["b=1@3", "a=1@3", "\\xff=1@3"]);
    assert_eq!(events[&4], ["-b@4"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_watches_leave_the_stream_usable() {
    let node = EtcdNode::with(&["kvstore.limits.watchers=1"]).await;
    let mut stream = Watches::open(&node).await;
    let seventh = WatchCreateRequest { watch_id: 7, ..watch("a", "", 0) };
    assert_eq!(stream.create(seventh.clone()).await.watch_id, 7);

    for (request, reason) in [
        (watch("b", "b", 0), "mvcc: watcher range is empty"),
        (watch("b", "", -1), "etcdserver: mvcc: required revision has been compacted"),
        (seventh, "mvcc: duplicate watch ID provided on the WatchStream"),
        (
            watch("b", "", 0),
            "rpc error: code = ResourceExhausted desc = etcdserver: too many requests",
        ),
    ] {
        let response = stream.create(request).await;
        assert_eq!(
            (response.watch_id, response.canceled, &*response.cancel_reason),
            (-1, true, reason)
        );
    }

    for watch_id in [3, 7] {
        stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    let response = stream.next().await;
    assert_eq!((response.watch_id, response.canceled), (7, true));

    assert_eq!(stream.create(watch("b", "", 0)).await.watch_id, 0);
    node.kv().await.txn(txn([put("a", "1"), put("b", "1")].map(RequestPut))).await.expect("a txn");
    assert_eq!(stream.until_progress().await, (2, [(0, vec!["b=1@2".to_owned()])].into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_start_is_cancelled_although_its_changes_are_cached() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut stream = Watches::open(&node).await;
    stream.create(watch("other", "", 0)).await;

    for value in ["1", "2", "3"] {
        kv.put(put("a", value)).await.expect("a put");
    }
    kv.compact(CompactionRequest { revision: 3, physical: false }).await.expect("a compaction");

    assert!(!stream.create(watch("a", "", 2)).await.canceled);
    let response = stream.next().await;
    assert_eq!((response.watch_id, response.canceled, response.compact_revision), (1, true, 3));

    stream.create(watch("a", "", 3)).await;
    assert_eq!(stream.until_progress().await.1[&2], ["a=2@3", "a=3@4"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_waits_for_watches_that_catch_up_from_the_change_log() {
    const WATCHES: i64 = 20;
    const ROUNDS: i64 = 3;

    // No watch exists yet, so the node caches none of these changes. They fill several chunks.
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    for index in 0..WATCHES * ROUNDS {
        let puts = [put(format!("k{}", index % WATCHES), "v"), put("filler", vec![0; 32 << 10])];
        kv.txn(txn(puts.map(RequestPut))).await.expect("a txn");
    }

    let mut stream = Watches::open(&node).await;
    for id in 0..WATCHES {
        stream.send(RequestUnion::CreateRequest(watch(&format!("k{id}"), "", 1 + 2 * id)));
    }
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));

    let mut received = BTreeMap::<_, Vec<_>>::new();
    let progress = loop {
        let response = stream.next().await;
        if response.watch_id == -1 {
            break revision(response.header);
        }
        assert_eq!(response.created, !received.contains_key(&response.watch_id));
        received.entry(response.watch_id).or_default().extend(response.events.iter().map(describe));
    };

    assert_eq!(progress, 1 + WATCHES * ROUNDS);
    for id in 0..WATCHES {
        let revisions = (0..ROUNDS).map(|round| 2 + id + round * WATCHES).filter(|it| *it > 2 * id);
        assert_eq!(received[&id], revisions.map(|it| format!("k{id}=v@{it}")).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_never_overtakes_events_during_writes() {
    const WRITES: i64 = 200;

    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    let mut stream = Watches::open(&node).await;
    for key in ["0", "1"] {
        stream.create(watch(key, "", 0)).await;
    }

    // Revision R writes the key R % 3, so every third revision matches no watch.
    let writer = tokio::spawn(async move {
        for revision in 2..=WRITES {
            kv.put(put((revision % 3).to_string(), "v")).await.expect("a put");
        }
    });

    let mut reported = 1;
    while reported < WRITES {
        let (progress, mut events) = stream.until_progress().await;
        for id in [0, 1] {
            let expected = (reported + 1..=progress).filter(|it| it % 3 == id);
            let expected: Vec<_> = expected.map(|it| format!("{id}=v@{it}")).collect();
            assert_eq!(events.remove(&id).unwrap_or_default(), expected);
        }
        assert!(progress >= reported);
        reported = progress;
    }
    writer.await.expect("all writes succeed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_watch_reports_progress_once_its_start_is_reached() {
    let node = EtcdNode::with(&["kvstore.etcd.progress-notify-interval=100ms"]).await;
    let mut stream = Watches::open(&node).await;
    stream.create(watch("a", "", 0)).await;
    for start in [100, 2] {
        stream.create(WatchCreateRequest { progress_notify: true, ..watch("a", "", start) }).await;
    }

    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    node.kv().await.put(put("other", "1")).await.expect("a put");
    for _ in 0..2 {
        let response = stream.next().await;
        assert_eq!(
            (response.watch_id, revision(response.header), response.events.len()),
            (2, 2, 0)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revision_is_divided_only_on_request() {
    let node = EtcdNode::start().await;
    let mut kv = node.kv().await;
    for key in ["a", "b", "c"] {
        kv.put(put(key, vec![0; 800 << 10])).await.expect("a put");
    }
    kv.delete_range(delete("a", "z")).await.expect("a delete");

    for (fragment, expected) in [(false, &[(3, false)][..]), (true, &[(2, true), (1, false)])] {
        let mut stream = Watches::open(&node).await;
        stream.create(WatchCreateRequest { prev_kv: true, fragment, ..watch("a", "z", 5) }).await;
        for shape in expected {
            let response = stream.next().await;
            assert_eq!((response.events.len(), response.fragment), *shape);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_outlives_its_requests_and_ends_with_the_node() {
    let mut node = EtcdNode::start().await;
    let mut stream = Watches::open(&node).await;
    stream.create(watch("a", "", 0)).await;
    stream.requests = mpsc::channel(REQUESTS_MAX).0;

    node.kv().await.put(put("a", "1")).await.expect("a put");
    assert_eq!(describe(&stream.next().await.events[0]), "a=1@2");

    let ((), ended) = tokio::join!(node.node.stop(), stream.try_next());
    assert_error(ended, Code::Unavailable, "server stopped");
}
