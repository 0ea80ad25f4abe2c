//! Distributed tracing: head-based sampling of calls, and the [`Span`]s that a node exports to a
//! collector.
//!
//! 1. `api/middleware/trace` extracts a call's trace context and calls [`Tracer::samples`], which
//!    costs one comparison for an unsampled call.
//! 2. A sampled call has an [`ActiveSpan`] on each node that it reaches. The [`TraceContext`] is
//!    propagated between nodes to link the spans.
//! 3. Finished spans wait in a bounded queue until `connections` exports them. If the queue is
//!    full, spans are dropped and counted.
//!
//! Every call, sampled or not, is identified by its trace id ([`current`]).
//!
//! A span only needs a start and an end time. Work that merely records timestamps, such as the
//! stages of a write, can therefore be reported afterwards with [`Tracer::record`].

pub mod current;

mod context;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use prometheus::IntCounter;
use tokio::sync::mpsc;

pub use self::context::{Parent, SpanId, TraceContext, TraceId, read_state};

/// Capacity of the export queue.
const SPANS_MAX: usize = 8_192;

/// Maximum number of calls per second that are sampled at the client's request.
const CLIENT_SAMPLED_MAX: u64 = 100;

/// A finished span: one unit of work on one node.
#[derive(Debug, Clone)]
pub struct Span {
    /// The trace context, including this span's own id.
    pub place: TraceContext,
    /// The parent span, or `None` for a root span.
    pub parent: Option<SpanId>,
    /// The kind of work. Never contains a key or other client-supplied data.
    pub name: Cow<'static, str>,
    /// The start time.
    pub begun: Instant,
    /// The end time.
    pub ended: Instant,
    /// True if the work failed because of a server error, as opposed to a client error.
    pub has_failed: bool,
    /// Attributes, named after the OpenTelemetry semantic conventions.
    pub facts: Vec<(&'static str, AttributeValue)>,
}

/// The value of a span attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// A number, such as a status code.
    Number(i64),
}

/// Decides which calls are sampled, and queues their spans. Clones share their state. The default
/// tracer is disabled.
#[derive(Clone, Default)]
pub struct Tracer(Option<Arc<Recorder>>);

struct Recorder {
    /// Sampling probability, as a fraction of `u64::MAX`.
    part: u64,
    /// True if the `sampled` flag of a `traceparent` takes precedence over the probability.
    is_parent_based: bool,
    asked: SamplingBudget,
    begun: Instant,
    spans: mpsc::Sender<Span>,
    dropped: IntCounter,
}

impl Tracer {
    /// Creates a tracer that samples calls with probability `part / u64::MAX`, and returns it with
    /// the receiver of its export queue. Spans that cannot be queued are counted in `dropped`.
    pub fn new(part: u64, dropped: IntCounter) -> (Self, mpsc::Receiver<Span>) {
        Self::with_sampler(part, true, dropped)
    }

    /// Like [`Self::new`], but ignores the client's sampling decision unless `is_parent_based`.
    pub fn with_sampler(
        part: u64,
        is_parent_based: bool,
        dropped: IntCounter,
    ) -> (Self, mpsc::Receiver<Span>) {
        let (spans, queue) = mpsc::channel(SPANS_MAX);
        let (asked, begun) = (SamplingBudget::default(), Instant::now());
        (
            Self(Some(Arc::new(Recorder { part, is_parent_based, asked, begun, spans, dropped }))),
            queue,
        )
    }

    /// Returns true if a call should be traced. A parent-based tracer follows the `sampled` flag of
    /// the client's `traceparent`. Beyond [`CLIENT_SAMPLED_MAX`] such calls per second, the
    /// sampling probability applies to them too.
    #[inline]
    pub fn samples(&self, parent: Option<&Parent>) -> bool {
        let Some(recorder) = &self.0 else { return false };
        let Some(parent) = parent else {
            return recorder.part > 0 && rand::random::<u64>() <= recorder.part;
        };
        // Derive the decision from the trace id, so that all calls of a trace get the same one.
        let low = u128::from_be_bytes(*parent.trace.as_bytes()) & u128::from(u64::MAX);
        let is_in_ratio = recorder.part > 0 && low <= u128::from(recorder.part);
        if !recorder.is_parent_based {
            return is_in_ratio;
        }
        parent.is_sampled
            && (is_in_ratio || recorder.asked.admit(recorder.begun.elapsed().as_secs()))
    }

    /// Starts a span with the context `place`, as a child of `parent`.
    pub fn begin(
        &self,
        place: TraceContext,
        parent: Option<SpanId>,
        name: impl Into<Cow<'static, str>>,
    ) -> ActiveSpan {
        let (begun, name) = (Instant::now(), name.into());
        let (has_failed, facts) = (false, Vec::new());
        let span = Span { place, parent, name, begun, ended: begun, has_failed, facts };
        ActiveSpan { tracer: self.clone(), span: Some(span) }
    }

    /// Queues a span for export, or drops it if the queue is full.
    pub fn record(&self, span: Span) {
        if let Some(recorder) = &self.0
            && recorder.spans.try_send(span).is_err()
        {
            recorder.dropped.inc();
        }
    }
}

/// A span in progress. Dropping it ends and records the span.
pub struct ActiveSpan {
    tracer: Tracer,
    /// `Some` until the span ends.
    span: Option<Span>,
}

impl ActiveSpan {
    /// Adds an attribute.
    pub fn tell(&mut self, name: &'static str, fact: AttributeValue) {
        if let Some(span) = &mut self.span {
            span.facts.push((name, fact));
        }
    }

    /// Marks the span as failed with a server error.
    pub fn fail(&mut self) {
        if let Some(span) = &mut self.span {
            span.has_failed = true;
        }
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        if let Some(mut span) = self.span.take() {
            span.ended = Instant::now();
            self.tracer.record(span);
        }
    }
}

/// Rate limiter for client-requested sampling. The upper 32 bits hold the current second, and the
/// lower 32 bits the number of calls sampled in that second.
#[derive(Default)]
struct SamplingBudget(AtomicU64);

impl SamplingBudget {
    /// Admits one more call, unless the budget for `second` is exhausted.
    fn admit(&self, second: u64) -> bool {
        let count = |now: u64| match now >> 32 {
            counted if counted != second => Some((second << 32) + 1),
            _ if now & u64::from(u32::MAX) < CLIENT_SAMPLED_MAX => Some(now + 1),
            _ => None,
        };
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer(part: u64) -> (Tracer, mpsc::Receiver<Span>, IntCounter) {
        let dropped = IntCounter::new("dropped", "spans").expect("a name");
        let (tracer, queue) = Tracer::new(part, dropped.clone());
        (tracer, queue, dropped)
    }

    fn place() -> TraceContext {
        TraceContext { trace: TraceId::random(), span: SpanId::random(), state: String::new() }
    }

    fn parent(is_sampled: bool) -> Parent {
        let TraceContext { trace, span, .. } = place();
        Parent { trace, span, is_sampled }
    }

    #[test]
    fn client_requested_sampling_is_limited_to_100_per_second() {
        let asked = SamplingBudget::default();
        for second in [0, 1, 2, 7] {
            let admitted = (0..3 * CLIENT_SAMPLED_MAX).filter(|_| asked.admit(second)).count();
            assert_eq!(admitted as u64, CLIENT_SAMPLED_MAX, "second {second}");
        }
        let (tracer, _queue, _) = tracer(0);
        assert!(tracer.samples(Some(&parent(true))));
        assert!(!tracer.samples(Some(&parent(false))));
        assert!(!Tracer::default().samples(Some(&parent(true))), "it is off");
    }

    #[test]
    fn calls_without_a_parent_are_sampled_at_the_configured_ratio() {
        let sampled = |part| {
            let (tracer, _queue, _) = tracer(part);
            (0..10_000).filter(|_| tracer.samples(None)).count()
        };
        assert_eq!(sampled(0), 0);
        assert_eq!(sampled(u64::MAX), 10_000);
        // About 2,500 calls should be sampled. The tolerance of 900 exceeds 20 standard deviations
        // (866).
        assert!((1_600..3_400).contains(&sampled(u64::MAX / 4)));
        let (tracer, _queue, _) = tracer(u64::MAX);
        assert!(!tracer.samples(Some(&parent(false))), "its caller has decided");
    }

    #[test]
    fn span_ends_when_its_work_is_dropped() {
        let (tracer, mut queue, _) = tracer(0);
        let (place, above) = (place(), SpanId::random());
        let mut running = tracer.begin(place.clone(), Some(above), "work");
        running.tell("code", AttributeValue::Number(14));
        running.fail();
        assert!(queue.try_recv().is_err(), "the span is still active");
        drop(running);
        let span = queue.try_recv().expect("it has ended");
        assert_eq!((span.place, span.parent, &*span.name), (place, Some(above), "work"));
        assert_eq!(
            (span.has_failed, span.facts),
            (true, vec![("code", AttributeValue::Number(14))])
        );
        assert!(span.begun <= span.ended);
    }

    #[test]
    fn spans_that_do_not_fit_are_dropped_and_counted() {
        let (tracer, mut queue, dropped) = tracer(0);
        for _ in 0..SPANS_MAX + 3 {
            drop(tracer.begin(place(), None, "work"));
        }
        assert_eq!(dropped.get(), 3);
        assert!(queue.try_recv().is_ok());
        drop(tracer.begin(place(), None, "work"));
        assert_eq!(dropped.get(), 3, "there is room again");
    }
}
