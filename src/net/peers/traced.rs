//! Records this node's spans for traced requests that another node forwarded.

use bytes::Bytes;
use futures::future::BoxFuture;
use kvstore_core::cluster::NodeName;
use kvstore_core::telemetry::Tracer;
use kvstore_core::telemetry::traces::current::Call;
use kvstore_core::telemetry::traces::{ActiveSpan, AttributeValue, SpanId, TraceContext};

/// Runs the handler of a peer's message, and records a span for each trace context that came with
/// the message. For a message without trace contexts, the overhead is one comparison.
pub(super) fn work_for(
    traced: &[u8],
    tracer: &Tracer,
    from: &NodeName,
    work: impl FnOnce() -> BoxFuture<'static, Bytes>,
) -> BoxFuture<'static, Bytes> {
    if traced.is_empty() {
        return work();
    }
    let begin = |call: &TraceContext| -> ActiveSpan {
        let place = TraceContext { span: SpanId::random(), ..call.clone() };
        let mut running = tracer.begin(place, Some(call.span), "kvstore.passed_on");
        running.tell("kvstore.passed_on_by", AttributeValue::Text(from.0.clone()));
        running
    };
    let calls = TraceContext::read(traced);
    let running: Vec<_> = calls.iter().map(begin).collect();
    // Set the current trace id only if the message belongs to exactly one traced request.
    let reply: BoxFuture<'static, Bytes> = if let [call] = &calls[..] {
        let call = Call::new(Some(call.trace), None);
        let reply = call.run(work);
        Box::pin(call.scope(reply))
    } else {
        work()
    };
    Box::pin(async move {
        let reply = reply.await;
        drop(running);
        reply
    })
}

#[cfg(test)]
mod tests {
    use kvstore_core::telemetry::traces::{TraceId, current};
    use prometheus::IntCounter;

    use super::*;

    fn call() -> TraceContext {
        TraceContext { trace: TraceId::random(), span: SpanId::random(), state: "a=1".to_owned() }
    }

    /// Returns the current trace id as the reply.
    fn answer() -> BoxFuture<'static, Bytes> {
        Box::pin(async {
            let id = current::known_trace_id();
            id.map_or_default(|id| id.to_string()).into()
        })
    }

    #[tokio::test]
    async fn each_traced_request_in_a_message_gets_a_child_span() {
        let dropped = IntCounter::new("dropped", "spans").expect("a name");
        let (tracer, mut queue) = Tracer::new(0, dropped);
        let from = NodeName::from("n1");
        for calls in [vec![], vec![call()], vec![call(), call()]] {
            let traced = TraceContext::write(calls.iter());
            let reply = work_for(&traced, &tracer, &from, answer).await;
            let one = if let [call] = &calls[..] { call.trace.to_string() } else { String::new() };
            assert_eq!(reply, one);
            for call in &calls {
                let span = queue.try_recv().expect("one for each");
                assert_eq!((span.place.trace, span.parent), (call.trace, Some(call.span)));
                assert_eq!(span.place.state, call.state);
                assert_ne!(span.place.span, call.span);
            }
            assert!(queue.try_recv().is_err());
        }
        // A node that does not export traces still replies, and still sets the trace id.
        let traced = TraceContext::write([&call()].into_iter());
        assert_eq!(work_for(&traced, &Tracer::default(), &from, answer).await.len(), 32);
    }
}
