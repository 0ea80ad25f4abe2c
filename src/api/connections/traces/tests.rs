//! Tests trace export against an in-process collector.

mod over_http;
mod over_tls;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use kvstore_config::{self as config, Sources};
use kvstore_core::telemetry::traces::{Parent, SpanId, TraceContext, TraceId};
use kvstore_net::proto::otlp::ExportResponse;
use kvstore_net::proto::otlp::trace_service_server::{TraceService, TraceServiceServer};
use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::proto::v1::{GetRequest, GetRingRequest, PutRequest, put_request};
use kvstore_server::Server;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_types::StatusExt as _;

use super::transport::KEEP_ALIVE;
use super::*;
use crate::connections::test_ports::free_address;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A collector that records everything it receives.
#[derive(Default)]
struct Collected {
    /// Spans, each with the node that has sent it.
    spans: Mutex<Vec<(String, Span)>>,
    /// The values of the header `x-key`.
    keys: Mutex<Vec<String>>,
    is_away: AtomicBool,
}

#[tonic::async_trait]
impl TraceService for Collected {
    async fn export(
        &self,
        request: Request<ExportRequest>,
    ) -> Result<Response<ExportResponse>, Status> {
        if self.is_away.load(Ordering::SeqCst) {
            return Err(Status::internal("not retryable"));
        }
        let key = request.metadata().get("x-key").and_then(|key| key.to_str().ok());
        self.keys.lock().extend(key.map(str::to_owned));
        for ResourceSpans { resource, scope_spans } in request.into_inner().resource_spans {
            let facts = resource.expect("each names its node").attributes;
            let node = text(&facts, "service.instance.id");
            let spans = scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.spans.lock().extend(spans.map(|span| (node.clone(), span)));
        }
        Ok(Response::new(ExportResponse::default()))
    }
}

/// Returns the value of a string attribute.
fn text(facts: &[KeyValue], name: &str) -> String {
    let fact = facts.iter().find(|fact| fact.key == name);
    match fact.and_then(|fact| fact.value.clone()?.value) {
        Some(Value::StringValue(text)) => text,
        other => panic!("{name} is {other:?}"),
    }
}

impl Collected {
    /// Starts a collector. Returns its address as well.
    async fn start() -> (Arc<Self>, String) {
        let collected = Arc::new(Self::default());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let address = format!("http://{}", listener.local_addr().expect("it is bound"));
        let service = TraceServiceServer::from_arc(Arc::clone(&collected));
        let serving = tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
        (collected, address)
    }

    fn of_trace(&self, trace: TraceId) -> Vec<(String, Span)> {
        let spans = self.spans.lock();
        spans.iter().filter(|(_, span)| span.trace_id == trace.as_bytes()[..]).cloned().collect()
    }

    /// Waits until spans of `trace` have arrived.
    async fn wait_for(&self, trace: TraceId) -> Vec<(String, Span)> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let spans = self.of_trace(trace);
            if !spans.is_empty() {
                return spans;
            }
            assert!(Instant::now() < until, "no span comes");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

fn load(directory: &TempDir, settings: &[String]) -> config::NodeSettings {
    let set = ["server.port=0", "kvstore.memory=256MB", "kvstore.storage.data-dir=data"];
    let sources = Sources {
        working_dir: directory.path().to_owned(),
        set: set.into_iter().map(str::to_owned).chain(settings.iter().cloned()).collect(),
        ..Sources::default()
    };
    let mut loaded = config::load_settings(&sources).expect("the settings of the test are legal");
    loaded.config.storage.data_dir = directory.path().join("data");
    loaded
}

/// Wraps `message` in a request with the headers of a client that has started a trace.
fn of_trace<T>(message: T, trace: TraceId, span: SpanId, flags: &str) -> Request<T> {
    let mut request = Request::new(message);
    let parent = format!("00-{trace}-{span}-{flags}").parse().expect("ASCII");
    request.metadata_mut().insert("traceparent", parent);
    request.metadata_mut().insert("tracestate", "shop=7".parse().expect("ASCII"));
    request
}

fn put(key: &str) -> PutRequest {
    let content = Some(put_request::Content::Value("1".to_owned()));
    PutRequest { key: key.to_owned(), content, ..PutRequest::default() }
}

fn get(key: &str) -> GetRequest {
    GetRequest { key: key.to_owned(), ..GetRequest::default() }
}

/// Starts three nodes that send traces to `collector`. Followers forward reads to the leader.
async fn three(collector: &str) -> Vec<(Server, TempDir)> {
    let addresses: Vec<_> = (0..3).map(|_| free_address()).collect();
    let members: Vec<_> =
        (1..).zip(&addresses).map(|(number, address)| format!("n{number}={address}")).collect();
    let start = (1..).zip(&addresses).map(|(number, address)| {
        let settings = [
            format!("kvstore.node.id=n{number}"),
            format!("kvstore.grpc.port={}", address.port()),
            format!("kvstore.cluster.members={}", members.join(",")),
            format!("kvstore.traces.endpoint={collector}"),
            "kvstore.raft.follower-reads=false".to_owned(),
        ];
        async move {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let loaded = load(&directory, &settings);
            let server = Server::start(&loaded, Arc::new(Metrics::new())).await;
            let mut server = server.expect("the node starts");
            server.joined().await.expect("it joins the cluster");
            (server, directory)
        }
    });
    join_all(start).await
}

/// Returns the indexes of two nodes: the leader of the only shard, and a node that is not its
/// leader.
async fn leader_and_follower(nodes: &[(Server, TempDir)]) -> (usize, usize) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let mut client = client(&nodes[0].0).await;
        let ring = client.get_ring(GetRingRequest {}).await;
        // The call fails until the new cluster has a version.
        let ring = ring.map_or_default(tonic::Response::into_inner);
        let leader = ring.placements.first().and_then(|placement| placement.leader);
        if let Some(leader) = leader.and_then(|leader| ring.nodes.get(leader as usize)) {
            let position = ["n1", "n2", "n3"].iter().position(|name| *name == leader.id);
            let leader = position.expect("a member");
            return (leader, (leader + 1) % nodes.len());
        }
        assert!(Instant::now() < until, "no leader was elected");
        sleep(Duration::from_millis(20)).await;
    }
}

async fn client(server: &Server) -> KvServiceClient<Channel> {
    let address = server.grpc_address.expect("it is switched on");
    let endpoint = address.to_string().parse().expect("an address");
    KvServiceClient::new(kvstore_net::open(&endpoint, KEEP_ALIVE).await.expect("it listens"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn trace_spans_follower_and_leader() {
    let (collected, address) = Collected::start().await;
    let nodes = three(&address).await;
    let (leader, follower) = leader_and_follower(&nodes).await;
    let mut client = client(&nodes[follower].0).await;
    let (written, read, own) = (TraceId::random(), TraceId::random(), SpanId::random());
    client.put(of_trace(put("k"), written, own, "01")).await.expect("stored");
    client.get(of_trace(get("k"), read, own, "01")).await.expect("found");

    let unsampled = TraceId::random();
    let missing = client.get(of_trace(get("none"), unsampled, own, "00")).await;
    let details = missing.expect_err("there is no such key").get_error_details();
    let info = details.request_info().expect("the caller has named its call");
    assert_eq!(info.request_id, unsampled.to_string());

    // The last spans are sent when the nodes stop.
    drop(client);
    let (servers, _directories): (Vec<_>, Vec<_>) = nodes.into_iter().unzip();
    for stopped in join_all(servers.into_iter().map(Server::stop)).await {
        stopped.expect("it stops cleanly");
    }
    for (trace, method) in [(written, "Put"), (read, "Get")] {
        let spans = collected.of_trace(trace);
        let of_node = |position: usize| {
            let name = format!("n{}", position + 1);
            let found = spans.iter().find(|(node, _)| *node == name);
            &found.unwrap_or_else(|| panic!("{method}: nothing of {name}: {spans:?}")).1
        };
        let (first, second) = (of_node(follower), of_node(leader));
        assert_eq!(first.name, format!("kvstore.v1.KvService/{method}"));
        assert_eq!(first.parent_span_id, own.as_bytes()[..]);
        assert_eq!(second.parent_span_id, first.span_id, "the leader's part is below");
        let by = text(&second.attributes, "kvstore.passed_on_by");
        assert_eq!(by, format!("n{}", follower + 1));
        for span in [first, second] {
            assert_eq!(span.trace_state, "shop=7");
            assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
        }
    }
    assert!(collected.of_trace(unsampled).is_empty(), "its caller did not ask for it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_resumes_after_a_collector_outage() {
    let (collected, address) = Collected::start().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let settings =
        [format!("kvstore.traces.endpoint={address}"), "kvstore.traces.headers=X-Key=a%20b".into()];
    let config = load(&directory, &settings).config;
    let metrics = Metrics::new();
    let (tracer, exporter) = start(&config, &metrics).expect("the settings are legal");
    let work = || {
        let trace = TraceId::random();
        let place = TraceContext { trace, span: SpanId::random(), state: String::new() };
        drop(tracer.begin(place, None, "work"));
        trace
    };
    let dropped = || {
        let families = metrics.gather();
        let family = families.iter().find(|it| it.name() == "kvstore_spans_dropped_total");
        family.expect("it is there").get_metric()[0].get_counter().get_value()
    };
    collected.wait_for(work()).await;
    collected.is_away.store(true, Ordering::SeqCst);
    let until = Instant::now() + TIMEOUT;
    let lost = work();
    while dropped() < 1.0 {
        assert!(Instant::now() < until, "the loss is not counted");
        sleep(Duration::from_millis(10)).await;
    }
    collected.is_away.store(false, Ordering::SeqCst);
    collected.wait_for(work()).await;
    assert!(collected.of_trace(lost).is_empty());
    let last = work();
    exporter.expect("there is a collector").finish().await;
    assert_eq!(collected.of_trace(last).len(), 1, "it is sent at the end");
    assert!(collected.keys.lock().iter().all(|key| key == "a b"));
}

#[tokio::test]
async fn invalid_trace_headers_are_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for header in ["x y=1", "x=%00"] {
        let mut config =
            load(&directory, &["kvstore.traces.endpoint=127.0.0.1:4317".to_owned()]).config;
        config.traces.headers = vec![header.to_owned()];
        let error = start(&config, &Metrics::new()).err().expect(header);
        assert!(error.contains("kvstore.traces.headers"), "{error}");
    }
    let config = load(&directory, &[]).config;
    let (tracer, exporter) = start(&config, &Metrics::new()).expect("nothing is asked for");
    assert!(exporter.is_none() && !tracer.samples(None));
}

#[tokio::test]
async fn samplers_decide_as_specified() {
    let (_, address) = Collected::start().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let tracer = |settings: &str| {
        let settings = format!("endpoint={address} {settings}");
        let settings: Vec<_> =
            settings.split(' ').map(|it| format!("kvstore.traces.{it}")).collect();
        start(&load(&directory, &settings).config, &Metrics::new()).expect("valid settings").0
    };
    let parent = |digit, is_sampled| {
        let trace = TraceId::from_hex(&[digit; 32]).expect("hex digits");
        Some(Parent { trace, span: SpanId::random(), is_sampled })
    };
    // The decisions without a parent, with a sampled parent, and with an unsampled parent.
    for (settings, expected) in [
        ("sampler=always_on", [true, true, true]),
        ("sampler=always_on disabled=true", [false, false, false]),
        ("sampler=always_off", [false, false, false]),
        ("sampler=traceidratio sampled=0", [false, false, false]),
        ("sampler=parentbased_always_on", [true, true, false]),
        ("sampler=parentbased_always_off", [false, true, false]),
        ("sampler=parentbased_traceidratio sampled=1", [true, true, false]),
    ] {
        let tracer = tracer(settings);
        let parents = [None, parent(b'1', true), parent(b'1', false)];
        assert_eq!(parents.map(|parent| tracer.samples(parent.as_ref())), expected, "{settings}");
    }
    let (half, all) =
        (tracer("sampler=traceidratio sampled=0.5"), tracer("sampler=parentbased_always_on"));
    for _ in 0..1_000 {
        assert!(
            half.samples(parent(b'7', false).as_ref())
                && !half.samples(parent(b'8', true).as_ref())
        );
        assert!(all.samples(parent(b'f', true).as_ref()), "the rate limit does not apply");
    }
}
