use kvstore_client::{CallTrace, Client, ClientBuilder};
use tracing::{Span, field, info_span};

/// Creates a span for each call. `traceparent` formats a span's W3C context.
pub(crate) fn traced(traceparent: fn(&Span) -> String) -> ClientBuilder {
    Client::builder().call_hook(move |method| {
        let span = info_span!("kvstore", method, error = field::Empty);
        CallTrace::new().traceparent(traceparent(&span)).on_end(move |error| {
            span.record("error", error.map(field::display));
        })
    })
}
