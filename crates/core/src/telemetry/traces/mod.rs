//! Traces: which calls are sampled, and the pieces of work ([`Span`]) that a node tells a collector
//! of.
//!
//! 1. `api/traced` finds a call's place in its trace. It asks [`Tracer::samples`], which is one
//!    comparison for a call that is not sampled.
//! 2. A sampled call has a [`ActiveSpan`] span on each node that it passes. [`TraceContext`] goes along, so
//!    that the spans belong together.
//! 3. Ended spans wait in a bounded queue for `server/traces`, which sends them. Spans that do not
//!    fit are dropped and counted.
//!
//! Each call has one id, that of its trace, whether it is sampled or not ([`current`]).
//!
//! A span is made from two moments. So work that only leaves stamps, as the stages of a write, can
//! be told by [`Tracer::record`] once it is over.

pub mod current;

mod context;

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use prometheus::IntCounter;
use tokio::sync::mpsc;

pub use self::context::{Parent, SpanId, TraceContext, TraceId, read_state};
pub use crate::compat::telemetry_traces::*;

/// Most spans that wait to be sent.
const SPANS_MAX: usize = 8_192;

/// Most callers in a second that are traced because they ask for it.
const ASKED_MAX: u64 = 100;

/// A piece of work of one node that is over.
#[derive(Debug, Clone)]
pub struct Span {
    /// Its place in its trace, with its own id.
    pub place: TraceContext,
    /// The work that it belongs to; `None` for the first of a trace.
    pub parent: Option<SpanId>,
    /// The kind of work. Never a key or anything else that callers choose.
    pub name: Cow<'static, str>,
    /// Its begin.
    pub begun: Instant,
    /// Its end.
    pub ended: Instant,
    /// True if the node, and not its caller, is to blame for a failure.
    pub has_failed: bool,
    /// Facts, by their names in the conventions of OpenTelemetry.
    pub facts: Vec<(&'static str, AttributeValue)>,
}

/// A fact about a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeValue {
    /// A text.
    Text(String),
    /// A number, such as a status code.
    Number(i64),
}

/// Decides which calls are sampled, and takes their spans. Clones are the same tracer. The default
/// one is off.
#[derive(Clone, Default)]
pub struct Tracer(Option<Arc<Recorder>>);

struct Recorder {
    /// The part of the calls without a `traceparent` that is sampled, of `u64::MAX`.
    part: u64,
    asked: SamplingBudget,
    begun: Instant,
    spans: mpsc::Sender<Span>,
    dropped: IntCounter,
}

impl Tracer {
    /// A tracer that samples `part` of `u64::MAX` calls, and counts spans that nobody takes in
    /// `dropped`. Its spans come out of the queue.
    pub fn new(part: u64, dropped: IntCounter) -> (Self, mpsc::Receiver<Span>) {
        let (spans, queue) = mpsc::channel(SPANS_MAX);
        let (asked, begun) = (SamplingBudget::default(), Instant::now());
        (Self(Some(Arc::new(Recorder { part, asked, begun, spans, dropped }))), queue)
    }

    /// True if a call is to be traced. A caller that has begun a trace decides for it; those that
    /// ask for sampling get it [`ASKED_MAX`] times a second.
    #[inline]
    pub fn samples(&self, parent: Option<&Parent>) -> bool {
        let Some(recorder) = &self.0 else { return false };
        match parent {
            None => recorder.part > 0 && rand::random::<u64>() <= recorder.part,
            Some(parent) => {
                parent.is_sampled && recorder.asked.admit(recorder.begun.elapsed().as_secs())
            }
        }
    }

    /// Begins a span at `place`. It belongs to `parent`.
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

    /// Hands over a span, or drops it if too many wait.
    pub fn record(&self, span: Span) {
        if let Some(recorder) = &self.0
            && recorder.spans.try_send(span).is_err()
        {
            recorder.dropped.inc();
        }
    }
}

/// A span whose work goes on. Dropping it is its end.
pub struct ActiveSpan {
    tracer: Tracer,
    /// Set until the end.
    span: Option<Span>,
}

impl ActiveSpan {
    /// Adds a fact.
    pub fn tell(&mut self, name: &'static str, fact: AttributeValue) {
        if let Some(span) = &mut self.span {
            span.facts.push((name, fact));
        }
    }

    /// Notes that the node has failed its caller.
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

/// Counts the callers that got the sampling they asked for: the second in the upper half, and their
/// number in it in the lower.
#[derive(Default)]
struct SamplingBudget(AtomicU64);

impl SamplingBudget {
    /// Lets one more caller in, if there is room in this `second`.
    fn admit(&self, second: u64) -> bool {
        let count = |now: u64| match now >> 32 {
            counted if counted != second => Some((second << 32) + 1),
            _ if now & u64::from(u32::MAX) < ASKED_MAX => Some(now + 1),
            _ => None,
        };
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok()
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
    fn callers_who_ask_are_sampled_100_times_a_second() {
        let asked = SamplingBudget::default();
        for second in [0, 1, 2, 7] {
            let admitted = (0..3 * ASKED_MAX).filter(|_| asked.admit(second)).count();
            assert_eq!(admitted as u64, ASKED_MAX, "second {second}");
        }
        let (tracer, _queue, _) = tracer(0);
        assert!(tracer.samples(Some(&parent(true))));
        assert!(!tracer.samples(Some(&parent(false))));
        assert!(!Tracer::default().samples(Some(&parent(true))), "it is off");
    }

    #[test]
    fn configured_part_of_other_calls_is_sampled() {
        let sampled = |part| {
            let (tracer, _queue, _) = tracer(part);
            (0..10_000).filter(|_| tracer.samples(None)).count()
        };
        assert_eq!(sampled(0), 0);
        assert_eq!(sampled(u64::MAX), 10_000);
        // 2,500 are expected; 20 standard deviations are 866.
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
        assert!(queue.try_recv().is_err(), "it goes on");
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
