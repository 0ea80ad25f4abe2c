//! The value that a call hook returns.

use std::fmt;

use super::Error;
use crate::raw;

/// The trace context and the observer of one call; see
/// [`ClientBuilder::call_hook`](crate::ClientBuilder::call_hook).
#[derive(Default)]
#[must_use = "return it from the call hook"]
pub struct CallTrace(pub(super) raw::Trace);

impl CallTrace {
    /// Returns a value that sends no trace context and observes nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sends a W3C `traceparent` with every attempt, unless the client has a header of that name.
    pub fn traceparent(mut self, value: impl Into<String>) -> Self {
        self.0.context.parent = value.into();
        self
    }

    /// Sends the W3C `tracestate` that belongs to the `traceparent`.
    pub fn tracestate(mut self, value: impl Into<String>) -> Self {
        self.0.context.state = value.into();
        self
    }

    /// Runs `observer` exactly once, after the call's last attempt, with the error of a failed call.
    /// A get of a missing key has no error. If the call's future is dropped, the error has the code
    /// [`Cancelled`](crate::Code::Cancelled).
    pub fn on_end(mut self, observer: impl FnOnce(Option<&Error>) + Send + 'static) -> Self {
        self.0.observer = Some(Box::new(|failure: Option<&raw::Failure>| {
            observer(failure.cloned().map(Error::from).as_ref());
        }));
        self
    }
}

impl fmt::Debug for CallTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallTrace").field("context", &self.0.context).finish_non_exhaustive()
    }
}
