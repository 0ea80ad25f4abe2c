//! Tests OTLP/HTTP export against a collector with scripted responses.

use std::io::Read as _;

use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use kvstore_net::proto::otlp::PartialSuccess;
use prost::Message as _;

use super::*;

/// Starts a collector that responds with `statuses` in order, and rejects one span with each 200.
/// Returns its URL and the requests that it receives.
async fn collector(statuses: Vec<u16>) -> (String, mpsc::Receiver<(http::request::Parts, Bytes)>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let (sender, requests) = mpsc::channel(statuses.len());
    let statuses = Arc::new(Mutex::new(statuses.into_iter()));
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let (sender, status) = (sender.clone(), statuses.lock().next().unwrap_or(500));
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.expect("a body").to_bytes();
            let _ = sender.try_send((head, body));
            let partial_success =
                Some(PartialSuccess { rejected_spans: 1, ..PartialSuccess::default() });
            let body = Bytes::from(ExportResponse { partial_success }.encode_to_vec());
            http::Response::builder().status(status).body(Full::new(body))
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
            );
        }
    });
    (url, requests)
}

#[tokio::test]
async fn export_retries_only_transient_failures() {
    let (url, mut requests) = collector(vec![503, 429, 200, 400, 200]).await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let endpoint = format!("endpoint={url}");
    let settings = [
        endpoint.as_str(),
        "protocol=http/protobuf",
        "compression=gzip",
        "timeout=0",
        "headers=X-Key=a%20b",
        "attributes=service.name=shop,service.instance.id=pod-1,team=a%2Cb",
    ];
    let config = load(&directory, &settings.map(|it| format!("kvstore.traces.{it}"))).config;
    let metrics = Metrics::new();
    let (tracer, _exporter) = start(&config, &metrics).expect("valid settings");
    for (name, attempts) in [("retried", 3), ("invalid", 1), ("next", 1)] {
        let context =
            TraceContext { trace: TraceId::random(), span: SpanId::random(), state: String::new() };
        drop(tracer.begin(context, None, name));
        for _ in 0..attempts {
            let (head, body) = timeout(TIMEOUT, requests.recv()).await.expect(name).expect(name);
            assert_eq!((head.method.as_str(), head.uri.path()), ("POST", "/v1/traces"));
            assert_eq!(head.headers["content-type"], "application/x-protobuf");
            assert_eq!(head.headers["content-encoding"], "gzip");
            assert_eq!(head.headers["x-key"], "a b");
            let mut plain = Vec::new();
            flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut plain).expect("gzip");
            let sent = ExportRequest::decode(&plain[..]).expect("OTLP").resource_spans.remove(0);
            assert_eq!(sent.scope_spans[0].spans[0].name, name);
            let attributes = sent.resource.expect("a resource").attributes;
            let values =
                ["service.name", "service.instance.id", "team"].map(|name| text(&attributes, name));
            assert_eq!(values, ["shop", "pod-1", "a,b"]);
        }
    }
    let families = metrics.gather();
    let dropped = families.iter().find(|it| it.name() == "kvstore_spans_dropped_total");
    let dropped = dropped.expect("registered").get_metric()[0].get_counter().get_value();
    assert!(dropped >= 2.0, "both the partial success and the 400 are counted");
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let one_minute_after_epoch = 60_000_000_000;
    let delay = |text| transport::retry_delay(text, one_minute_after_epoch);
    assert_eq!(delay("7"), Some(Duration::from_secs(7)));
    assert_eq!(delay("Thu, 01 Jan 1970 00:01:30 GMT"), Some(Duration::from_secs(30)));
    assert_eq!(delay("Thu, 01 Jan 1970 00:00:30 GMT"), None);
    assert_eq!(delay("soon"), None);
}
