//! Exports trace spans to a collector using OTLP over gRPC.
//!
//! A dedicated task drains the queue of the [`Tracer`] several times a second. While the collector
//! is unavailable, the queue fills up and further spans are dropped and counted. The start and end
//! of an outage are logged.
//!
//! The messages are generated from `proto/opentelemetry` and sent with the existing gRPC client,
//! because the OpenTelemetry crates would add a second queue, sampler and exporter for a single
//! RPC.

#[cfg(test)]
mod tests;

use std::error::Error as _;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use prometheus::IntCounter;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::transport::Channel;

use super::Error;
use crate::config::{Config, Traces};
use crate::net::tls::connect_as;
use crate::net::{Endpoint, KeepAlive, open_over, root};
use crate::proto::otlp::any_value::Value;
use crate::proto::otlp::trace_service_client::TraceServiceClient;
use crate::proto::otlp::{
    AnyValue, ExportRequest, KeyValue, Resource, ResourceSpans, Scope, ScopeSpans, Span, SpanKind,
    SpanStatus, StatusCode,
};
use crate::telemetry::traces::{self, AttributeValue};
use crate::telemetry::{Episode, EpisodeSummary, Metrics, Tracer};

/// How often the span queue is drained. The queue holds the spans of a few thousand calls.
const EVERY: Duration = Duration::from_millis(200);

/// Maximum spans per export request.
const BATCH_MAX: usize = 512;

/// Timeout for one export, including connecting.
const SEND_MAX: Duration = Duration::from_secs(5);

/// The delay before the next export after an export has failed.
const REST: Duration = Duration::from_secs(1);

/// Timeout for exporting the remaining spans at shutdown.
const LAST_MAX: Duration = Duration::from_secs(1);

/// Keepalive settings for the collector connection.
const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(20),
    timeout: Duration::from_secs(20),
    while_idle: false,
};

/// The task that sends spans.
pub(super) struct Exporter {
    task: JoinHandle<()>,
    stopping: CancellationToken,
}

/// Starts the tracer and exporter. The tracer is disabled if no collector is configured.
///
/// # Errors
///
/// When the collector's address or a header is invalid.
pub(super) fn start(
    config: &Config,
    metrics: &Metrics,
) -> Result<(Tracer, Option<Exporter>), Error> {
    let Some(endpoint) = &config.traces.endpoint else { return Ok((Tracer::default(), None)) };
    let endpoint: Endpoint = endpoint
        .parse()
        .map_err(|why| Error::Unsupported(format!("kvstore.traces.endpoint: {why}")))?;
    let headers = config.traces.headers.iter().map(|header| read_header(header));
    let headers = headers.collect::<Option<Vec<_>>>().ok_or_else(|| {
        let message = "kvstore.traces.headers has an invalid header name or value";
        Error::Unsupported(message.to_owned())
    })?;
    let help = "Trace spans dropped because the collector did not accept them in time";
    let dropped = IntCounter::new("kvstore_spans_dropped_total", help).expect("the name is valid");
    let registered = metrics.register(Box::new(dropped.clone()));
    registered.expect("the metric name is unique");
    let (tracer, queue) = Tracer::new(config.traces.sampled, dropped.clone());
    let stopping = CancellationToken::new();
    let collector = Collector {
        endpoint,
        headers,
        resource: resource(&config.traces, &config.node.id),
        client: None,
        dropped,
        away: Episode::new(Duration::ZERO),
    };
    let task = tokio::spawn(collector.feed(queue, stopping.clone()));
    Ok((tracer, Some(Exporter { task, stopping })))
}

impl Exporter {
    /// Exports the remaining spans, waiting at most one second.
    pub(super) async fn finish(mut self) {
        self.stopping.cancel();
        if timeout(LAST_MAX, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

/// The collector and the connection to it.
struct Collector {
    endpoint: Endpoint,
    headers: Vec<(AsciiMetadataKey, AsciiMetadataValue)>,
    resource: Resource,
    client: Option<TraceServiceClient<Channel>>,
    dropped: IntCounter,
    away: Episode,
}

impl Collector {
    /// Exports spans from `queue` until its senders are dropped or the node stops, and then drains
    /// it.
    async fn feed(mut self, mut queue: mpsc::Receiver<traces::Span>, stopping: CancellationToken) {
        loop {
            let _ = stopping.run_until_cancelled(sleep(EVERY)).await;
            let is_last = stopping.is_cancelled() || queue.is_closed();
            while let Some(spans) = take(&mut queue) {
                let count = spans.len() as u64;
                match timeout(SEND_MAX, self.send(spans)).await {
                    Ok(Ok(rejected)) => {
                        self.dropped.inc_by(rejected);
                        if let Some(EpisodeSummary { lasted, .. }) = self.away.unmet() {
                            let endpoint = &self.endpoint;
                            tracing::info!(
                                ?lasted,
                                "the collector at {endpoint} accepts traces again"
                            );
                        }
                        continue;
                    }
                    Ok(Err(why)) => self.lose(count, &why),
                    Err(_) => self.lose(count, &format!("no response within {SEND_MAX:?}")),
                }
                if is_last {
                    return;
                }
                let _ = stopping.run_until_cancelled(sleep(REST)).await;
                break;
            }
            if is_last {
                return;
            }
        }
    }

    fn lose(&mut self, count: u64, why: &str) {
        self.client = None;
        self.dropped.inc_by(count);
        if self.away.met() {
            let endpoint = &self.endpoint;
            tracing::warn!(
                "the collector at {endpoint} does not accept traces, so they are dropped: {why}"
            );
        }
    }

    /// Sends spans. Returns how many of them the collector has rejected.
    async fn send(&mut self, spans: Vec<traces::Span>) -> Result<u64, String> {
        let request = self.request(spans);
        if let Some(client) = &mut self.client {
            // On failure, reconnect below, because the connection may have closed since the last
            // export.
            let sent = export(client, &self.headers, request.clone()).await;
            if sent.is_ok() {
                return sent;
            }
        }
        let connected =
            connect_as(&self.endpoint, None).await.map_err(|error| error.to_string())?;
        let channel = open_over(&self.endpoint, KEEP_ALIVE, connected.stream).await?;
        let client = self.client.insert(TraceServiceClient::new(channel));
        export(client, &self.headers, request).await
    }

    fn request(&self, spans: Vec<traces::Span>) -> ExportRequest {
        let (now, unix) = (Instant::now(), unix_nanos());
        let nanos = |at: Instant| {
            let ago = now.saturating_duration_since(at).as_nanos();
            unix.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX))
        };
        let scope = Scope { name: "kvstore".to_owned(), version: VERSION.to_owned() };
        let spans = spans.into_iter().map(|span| encode(span, nanos)).collect();
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans }];
        let resource = Some(self.resource.clone());
        ExportRequest { resource_spans: vec![ResourceSpans { resource, scope_spans }] }
    }
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Dequeues the spans for one request. Returns `None` if the queue is empty.
fn take(queue: &mut mpsc::Receiver<traces::Span>) -> Option<Vec<traces::Span>> {
    let spans: Vec<_> = std::iter::from_fn(|| queue.try_recv().ok()).take(BATCH_MAX).collect();
    (!spans.is_empty()).then_some(spans)
}

async fn export(
    client: &mut TraceServiceClient<Channel>,
    headers: &[(AsciiMetadataKey, AsciiMetadataValue)],
    request: ExportRequest,
) -> Result<u64, String> {
    let mut request = Request::new(request);
    for (name, value) in headers {
        request.metadata_mut().insert(name.clone(), value.clone());
    }
    let answer = client.export(request).await.map_err(|status| match status.source() {
        Some(cause) => root(cause),
        None => format!("{:?}: {}", status.code(), status.message()),
    })?;
    let rejected = answer.into_inner().partial_success.map(|partly| partly.rejected_spans);
    Ok(rejected.and_then(|count| u64::try_from(count).ok()).unwrap_or(0))
}

/// Reads `name=value`, whose value may be percent-encoded.
fn read_header(header: &str) -> Option<(AsciiMetadataKey, AsciiMetadataValue)> {
    let (name, value) = header.split_once('=')?;
    let name = AsciiMetadataKey::from_bytes(name.trim().to_ascii_lowercase().as_bytes()).ok()?;
    let value = percent_encoding::percent_decode_str(value.trim()).decode_utf8().ok()?;
    let mut value = AsciiMetadataValue::try_from(&*value).ok()?;
    value.set_sensitive(true);
    Some((name, value))
}

/// Describes this node to the collector.
fn resource(traces: &Traces, node: &str) -> Resource {
    let text = |key: &str, text: &str| fact(key, AttributeValue::Text(text.to_owned()));
    let attributes = vec![
        text("service.name", &traces.service),
        text("service.instance.id", node),
        text("service.version", VERSION),
    ];
    Resource { attributes }
}

fn encode(span: traces::Span, nanos: impl Fn(Instant) -> u64) -> Span {
    let traces::Span { place, parent, name, begun, ended, has_failed, facts } = span;
    let code = if has_failed { StatusCode::Error } else { StatusCode::Unspecified };
    Span {
        trace_id: Bytes::copy_from_slice(place.trace.as_bytes()),
        span_id: Bytes::copy_from_slice(place.span.as_bytes()),
        trace_state: place.state,
        parent_span_id: parent
            .map(|parent| Bytes::copy_from_slice(parent.as_bytes()))
            .unwrap_or_default(),
        name: name.into_owned(),
        kind: SpanKind::Server.into(),
        start_time_unix_nano: nanos(begun),
        end_time_unix_nano: nanos(ended),
        attributes: facts.into_iter().map(|(name, value)| fact(name, value)).collect(),
        status: Some(SpanStatus { message: String::new(), code: code.into() }),
    }
}

fn fact(name: &str, fact: AttributeValue) -> KeyValue {
    let value = match fact {
        AttributeValue::Text(text) => Value::StringValue(text),
        AttributeValue::Number(number) => Value::IntValue(number),
    };
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

/// Returns the wall time in nanoseconds since 1970.
#[expect(
    clippy::disallowed_methods,
    reason = "spans need more than milliseconds, and decide nothing"
)]
fn unix_nanos() -> u64 {
    let since = std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
