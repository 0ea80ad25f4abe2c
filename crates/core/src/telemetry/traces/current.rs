//! The call that a task works on, for whoever needs its id: errors, log lines, messages to other
//! nodes.
//!
//! The edge of the node enters a call with [`Call::scope`] or [`Call::run`]. Everything that runs
//! inside finds it here, and nothing in between has to hand it on. Tasks that are spawned belong to
//! no call.

use std::cell::Cell;
use std::future::Future;
use std::sync::Arc;

use tokio::task::futures::TaskLocalFuture;

use super::{TraceContext, TraceId};

tokio::task_local! {
    static CURRENT: Call;
}

/// A future that works on a [`Call`].
pub type InCall<F> = TaskLocalFuture<Call, F>;

/// A call, as the work on it sees it. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Call {
    id: Cell<Option<TraceId>>,
    traced: Option<Arc<TraceContext>>,
}

impl Call {
    /// A call whose caller has named its trace, or not. `traced` is what goes on to other nodes, if
    /// the call is sampled.
    pub fn new(id: Option<TraceId>, traced: Option<Arc<TraceContext>>) -> Self {
        Self { id: Cell::new(id), traced }
    }

    /// The id of the call. Makes one if the caller gave none.
    pub fn id(&self) -> TraceId {
        let id = self.id.get().unwrap_or_else(TraceId::random);
        self.id.set(Some(id));
        id
    }

    /// Has `future` work on this call.
    pub fn scope<F: Future>(self, future: F) -> InCall<F> {
        CURRENT.scope(self, future)
    }

    /// Does some work on this call.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }
}

/// Returns the id of the present call. Makes one if its caller gave none. `None` outside of calls.
pub fn trace_id() -> Option<TraceId> {
    CURRENT.try_with(Call::id).ok()
}

/// Returns the id that the present call already has.
pub fn known_trace_id() -> Option<TraceId> {
    CURRENT.try_with(|call| call.id.get()).ok().flatten()
}

/// Returns the present call as it goes on to other nodes; `None` unless it is sampled.
pub fn traced() -> Option<Arc<TraceContext>> {
    CURRENT.try_with(|call| call.traced.clone()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn id_is_made_once_and_where_it_is_needed() {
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
