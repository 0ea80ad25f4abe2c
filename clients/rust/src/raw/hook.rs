//! The call hook, and the trace context that every attempt of a call carries.

use std::sync::Arc;

use tonic::Code;
use tonic::metadata::MetadataMap;

use super::{Client, Failure};

pub(super) const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

/// Runs at the start of each call, with the name of the call's method.
pub(crate) type Hook = Arc<dyn Fn(&'static str) -> Trace + Send + Sync>;

/// Receives the error of a call, or `None` after a success.
pub(crate) type Observer = Box<dyn FnOnce(Option<&Failure>) + Send>;

/// A W3C trace context. An empty field is absent.
#[derive(Debug, Default)]
pub(crate) struct TraceContext {
    pub(crate) parent: String,
    pub(crate) state: String,
}

impl TraceContext {
    /// Adds the context to the headers of a unary RPC, except for a value that no header can have.
    pub(super) fn add_to(&self, headers: &mut MetadataMap) {
        for (name, value) in TRACE_HEADERS.into_iter().zip([&self.parent, &self.state]) {
            if !value.is_empty()
                && let Ok(value) = value.parse()
            {
                headers.insert(name, value);
            }
        }
    }
}

/// The tracing state of one call. Dropping it before [`Self::end`] reports a cancellation.
#[derive(Default)]
pub(crate) struct Trace {
    pub(crate) context: TraceContext,
    pub(crate) observer: Option<Observer>,
}

impl Trace {
    /// Reports the end of a call of `method`.
    pub(super) fn end(mut self, method: &str, failure: Option<&Failure>) {
        if let Some(observer) = self.observer.take() {
            // For the caller, a missing key is a result of a get.
            observer(failure.filter(|it| !(method == "Get" && it.reason == "KEY_NOT_FOUND")));
        }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let Some(observer) = self.observer.take() {
            let message = "the call's future was dropped".to_owned();
            observer(Some(&Failure::new(Code::Cancelled, "", message, false)));
        }
    }
}

impl Client {
    /// Runs the hook for a call of `method`. The client's own `traceparent` header takes precedence.
    pub(super) fn start_trace(&self, method: &'static str) -> Trace {
        let mut trace = self.hook.as_ref().map_or_default(|hook| hook(method));
        if let Some(headers) = &self.headers {
            let [parent, state] = TRACE_HEADERS
                .map(|name| headers.get(name).and_then(|it| it.to_str().ok()).map(str::to_owned));
            if let Some(parent) = parent {
                trace.context = TraceContext { parent, state: state.unwrap_or_default() };
            } else if let Some(state) = state {
                trace.context.state = state;
            }
        }
        trace
    }

    /// Returns a clone for requests that are not calls of the application.
    pub(super) fn without_hook(&self) -> Self {
        Self { hook: None, ..self.clone() }
    }
}
