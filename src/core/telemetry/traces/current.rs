//! Task-local context of the current call, which supplies the trace id for errors, log lines and
//! peer messages.
//!
//! The API layer enters a call with [`Call::scope`] or [`Call::run`]. Any code inside that scope
//! can read the context, so it does not have to be passed through every function. Spawned tasks do
//! not inherit it.

use std::cell::Cell;
use std::future::Future;
use std::sync::Arc;

use tokio::task::futures::TaskLocalFuture;

use super::{TraceContext, TraceId};

tokio::task_local! {
    static CURRENT: Call;
}

/// A future that runs in the context of a [`Call`].
pub type InCall<F> = TaskLocalFuture<Call, F>;

/// The trace context of one call. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Call {
    id: Cell<Option<TraceId>>,
    traced: Option<Arc<TraceContext>>,
}

impl Call {
    /// Creates the context of a call. `id` is the trace id, if the client sent one. `traced` is the
    /// context to propagate to other nodes, if the call is sampled.
    pub fn new(id: Option<TraceId>, traced: Option<Arc<TraceContext>>) -> Self {
        Self { id: Cell::new(id), traced }
    }

    /// Returns the call's trace id, and generates one if the client sent none.
    pub fn id(&self) -> TraceId {
        let id = self.id.get().unwrap_or_else(TraceId::random);
        self.id.set(Some(id));
        id
    }

    /// Runs `future` in the context of this call.
    pub fn scope<F: Future>(self, future: F) -> InCall<F> {
        CURRENT.scope(self, future)
    }

    /// Runs the synchronous `work` in the context of this call.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }
}

/// Returns the current call's trace id, and generates one if the client sent none. Returns `None`
/// outside of a call.
pub fn trace_id() -> Option<TraceId> {
    CURRENT.try_with(Call::id).ok()
}

/// Returns the current call's trace id, without generating one.
pub fn known_trace_id() -> Option<TraceId> {
    CURRENT.try_with(|call| call.id.get()).ok().flatten()
}

/// Returns the context to propagate to other nodes, or `None` if the current call is not sampled.
pub fn traced() -> Option<Arc<TraceContext>> {
    CURRENT.try_with(|call| call.traced.clone()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn trace_id_is_generated_lazily_and_only_once() {
        assert_eq!((trace_id(), known_trace_id()), (None, None), "outside of calls");
        let work = async {
            let before = known_trace_id();
            let made = trace_id();
            tokio::task::yield_now().await;
            (before, made, trace_id(), known_trace_id())
        };
        let (before, made, again, known) = Call::default().scope(work).await;
        assert_eq!(before, None);
        assert!(made.is_some() && made == again && made == known);
        let id = TraceId::random();
        assert_eq!(Call::new(Some(id), None).run(trace_id), Some(id));
        assert_eq!(trace_id(), None, "the call is over");
    }
}
