//! Exports trace spans to a collector using OTLP, over gRPC or HTTP.
//!
//! A dedicated task drains the queue of the [`Tracer`] several times a second, and retries transient
//! failures with exponential backoff. Spans are dropped and counted if their export times out or the
//! queue is full. The start and end of an outage are logged.
//!
//! The messages are generated from `proto/opentelemetry` and sent with the existing gRPC and HTTP
//! clients, because the OpenTelemetry crates would add a second queue, sampler and exporter for a
//! single RPC.

#[cfg(test)]
mod tests;
mod transport;

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use kvstore_config::{self as config, Config, Sampler, Traces};
use kvstore_core::telemetry::traces::{self, AttributeValue};
use kvstore_core::telemetry::{Episode, EpisodeSummary, Metrics, Tracer};
use kvstore_db::tasks::spawn;
use kvstore_net::proto::otlp::any_value::Value;
use kvstore_net::proto::otlp::{
    AnyValue, ExportRequest, KeyValue, Resource, ResourceSpans, Scope, ScopeSpans, Span, SpanKind,
    SpanStatus, StatusCode,
};
use prometheus::IntCounter;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::transport::{ExportError, Transport};

/// How often the span queue is drained. The queue holds the spans of a few thousand calls.
const EVERY: Duration = Duration::from_millis(200);

/// Maximum spans per export request.
const BATCH_MAX: usize = 512;

/// The backoff before the first retry. It doubles with each retry.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);

/// Maximum delay before a retry, even if the collector requests a longer one.
const BACKOFF_MAX: Duration = Duration::from_mins(1);

/// The delay before the next export after an export has failed.
const REST: Duration = Duration::from_secs(1);

/// Timeout for exporting the remaining spans at shutdown.
const LAST_MAX: Duration = Duration::from_secs(1);

/// The task that sends spans.
pub struct Exporter {
    task: JoinHandle<()>,
    stopping: CancellationToken,
}

/// Starts the tracer and exporter. The tracer is disabled if no collector is configured, or if
/// tracing is turned off.
///
/// # Errors
///
/// When the collector's address or a header is invalid.
pub fn start(config: &Config, metrics: &Metrics) -> Result<(Tracer, Option<Exporter>), String> {
    let settings = &config.traces;
    let is_on = !settings.disabled && settings.sampler != Sampler::Never;
    let Some(url) = settings.endpoint.as_ref().filter(|_| is_on) else {
        return Ok((Tracer::default(), None));
    };

    let transport = Transport::new(url, settings)?;
    let (ratio, is_parent_based) = match settings.sampler {
        Sampler::Always => (u64::MAX, false),
        Sampler::Never => (0, false),
        Sampler::Ratio => (settings.sampled, false),
        Sampler::ParentOrAlways => (u64::MAX, true),
        Sampler::ParentOrNever => (0, true),
        Sampler::ParentOrRatio => (settings.sampled, true),
    };

    let help = "Trace spans dropped because the collector did not accept them in time";
    let dropped = IntCounter::new("kvstore_spans_dropped_total", help).expect("the name is valid");
    metrics.register(Box::new(dropped.clone())).expect("the metric name is unique");

    let (tracer, queue) = Tracer::with_sampler(ratio, is_parent_based, dropped.clone());
    let stopping = CancellationToken::new();
    let collector = Collector {
        transport,
        timeout: if settings.timeout.is_zero() { Duration::MAX } else { settings.timeout },
        resource: resource(settings, &config.node.id),
        dropped,
        away: Episode::new(Duration::ZERO),
        rejecting: Episode::new(Duration::from_mins(1)),
    };
    let task = spawn(collector.feed(queue, stopping.clone()));
    Ok((tracer, Some(Exporter { task, stopping })))
}

impl Exporter {
    /// Exports the remaining spans, waiting at most one second.
    pub async fn finish(mut self) {
        self.stopping.cancel();
        if timeout(LAST_MAX, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

/// The collector and the connection to it.
struct Collector {
    transport: Transport,
    /// The time limit for one batch, including retries.
    timeout: Duration,
    resource: Resource,
    dropped: IntCounter,
    away: Episode,
    /// Limits how often partially successful exports are logged.
    rejecting: Episode,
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
                let error = match self.send(spans, &stopping).await {
                    Ok(rejected) => {
                        self.dropped.inc_by(rejected.min(count));
                        if let Some(EpisodeSummary { lasted, .. }) = self.away.unmet() {
                            let endpoint = self.transport.describe();
                            tracing::info!(
                                ?lasted,
                                "the collector at {endpoint} accepts traces again"
                            );
                        }
                        continue;
                    }
                    Err(error) => error,
                };

                self.lose(count, &error.message);
                if is_last {
                    return;
                }
                let rest = error.retry_after.unwrap_or_default().clamp(REST, BACKOFF_MAX);
                let _ = stopping.run_until_cancelled(sleep(rest)).await;
                break;
            }
            if is_last {
                return;
            }
        }
    }

    fn lose(&mut self, count: u64, why: &str) {
        self.dropped.inc_by(count);
        if self.away.met() {
            let endpoint = self.transport.describe();
            tracing::warn!(
                "the collector at {endpoint} does not accept traces, so they are dropped: {why}"
            );
        }
    }

    /// Sends spans, and retries transient failures until the timeout. Returns how many of the spans
    /// the collector has rejected.
    async fn send(
        &mut self,
        spans: Vec<traces::Span>,
        stopping: &CancellationToken,
    ) -> Result<u64, ExportError> {
        let request = self.request(spans);
        let limit = self.timeout;
        let started = Instant::now();
        let remaining = || limit.saturating_sub(started.elapsed());

        let mut backoff = BACKOFF_FIRST;
        loop {
            let error = match timeout(remaining(), self.transport.export(&request)).await {
                Ok(Ok(response)) => {
                    let partial = response.partial_success.unwrap_or_default();
                    let rejected = partial.rejected_spans;
                    let why = partial.error_message;
                    if rejected == 0 && why.is_empty() {
                        let _ = self.rejecting.unmet();
                    } else if self.rejecting.met() {
                        let endpoint = self.transport.describe();
                        tracing::warn!(rejected, "the collector at {endpoint} reports: {why:.200}");
                    }
                    return Ok(u64::try_from(rejected).unwrap_or(0));
                }
                Ok(Err(error)) => error,
                Err(_) => ExportError {
                    message: format!("no response within {limit:?}"),
                    retry_after: None,
                },
            };

            let Some(requested) = error.retry_after else { return Err(error) };
            let delay =
                backoff.mul_f64(rand::random_range(0.5..1.0)).max(requested).min(BACKOFF_MAX);
            // A stopping node retries only once, in case an idle connection has been closed.
            if delay >= remaining() || (stopping.is_cancelled() && backoff > BACKOFF_FIRST) {
                return Err(error);
            }
            let _ = stopping.run_until_cancelled(sleep(delay)).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn request(&self, spans: Vec<traces::Span>) -> ExportRequest {
        let now = Instant::now();
        let unix = unix_nanos();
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

/// Describes this node to the collector. Configured attributes override the built-in ones.
fn resource(traces: &Traces, node: &str) -> Resource {
    let built_in = [("service.instance.id", node), ("service.version", VERSION)];
    let mut all = BTreeMap::from(built_in.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all.extend(traces.attributes.iter().filter_map(|text| config::traces::attribute(text)));
    all.insert("service.name".to_owned(), traces.service.clone());
    let attributes = all.into_iter().map(|(name, value)| fact(&name, AttributeValue::Text(value)));
    Resource { attributes: attributes.collect() }
}

fn encode(span: traces::Span, nanos: impl Fn(Instant) -> u64) -> Span {
    let traces::Span { place, parent, name, begun, ended, has_failed, facts } = span;
    let code = if has_failed { StatusCode::Error } else { StatusCode::Unspecified };
    Span {
        trace_id: Bytes::copy_from_slice(place.trace.as_bytes()),
        span_id: Bytes::copy_from_slice(place.span.as_bytes()),
        trace_state: place.state,
        parent_span_id: parent.map_or_default(|parent| Bytes::copy_from_slice(parent.as_bytes())),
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
