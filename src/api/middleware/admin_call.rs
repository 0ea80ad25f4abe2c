//! Ensures that every admin change has exactly one audit entry, whatever its client does.
//!
//! hyper drops a handler when its client disconnects, but a change that was already proposed is
//! still applied. A handler therefore calls [`begin_change`] before it changes anything. If the
//! response future is dropped after that, the handler continues in a background task, and the entry
//! is written with the real result. If the handler cannot continue, because the node is stopping or
//! too many handlers are already running in the background, the result is logged as [`UNKNOWN`].
//!
//! The call is task-local, like the trace context, so that handlers report their change in the same
//! way on every transport.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::Response;
use kvstore_core::access::{CallPermit, Caller};
use kvstore_core::error::Error;
use kvstore_core::telemetry::traces::current;
use kvstore_db::node::events::on_behalf_of;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::body::Body;

use crate::middleware::audit::{Audit, AuditedCall, OK, denial_of, result_of};

/// The logged result of a change that may or may not have been applied.
const UNKNOWN: &str = "Unknown";

tokio::task_local! {
    static CURRENT: Arc<AdminCall>;
}

/// An admin call that has passed the authentication layer.
pub(super) struct AdminCall {
    audit: Arc<Audit>,
    caller: Caller,
    /// Whether read-only admin calls are audited too. False for an anonymous client of a node that
    /// does not require authentication.
    logs_reads: bool,
    /// `None` once the entry is written.
    entry: Mutex<Option<Entry>>,
    _running: Option<CallPermit>,
}

/// An audit entry that is not written yet.
struct Entry {
    asked: AuditedCall,
    /// What the call changes, or `None` if it has not begun a change.
    changes: Option<String>,
}

/// Records for the audit log that the current call is about to change `target`. `changes` gives the
/// details, and may be empty if the RPC name and `target` fully describe the change. Neither
/// argument may contain a secret.
pub fn begin_change(target: &str, changes: &str) {
    update(|entry| {
        entry.asked.set_target(target);
        entry.changes = Some(changes.to_owned());
    });
}

/// Replaces the description of the current call's change.
pub fn describe_change(changes: String) {
    update(|entry| entry.changes = Some(changes));
}

/// Writes the current call's audit entry immediately. Use this when the change is committed but the
/// handler still has to wait before it responds.
pub(crate) fn change_committed() {
    let _ = CURRENT.try_with(|call| call.log(OK));
}

/// Writes the current call's audit entry as a denial. Returns false if no entry was pending.
pub(super) fn deny_current(error: &Error) -> bool {
    let denied = CURRENT.try_with(|call| {
        let Some(Entry { asked, .. }) = call.take() else { return false };
        call.audit.refused(Some(&call.caller), &asked, error);
        true
    });
    denied.unwrap_or(false)
}

fn update(change: impl FnOnce(&mut Entry)) {
    // There is no current call if the services are used without the authentication layer.
    let _ = CURRENT.try_with(|call| call.entry.lock().as_mut().map(change));
}

impl AdminCall {
    pub(super) fn new(
        audit: Arc<Audit>,
        caller: Caller,
        asked: AuditedCall,
        is_guarded: bool,
        running: Option<CallPermit>,
    ) -> Self {
        let logs_reads = is_guarded || caller.is_user();
        let entry = Mutex::new(Some(Entry { asked, changes: None }));
        Self { audit, caller, logs_reads, entry, _running: running }
    }

    /// Runs `handler` with this admin call as the task-local current call, and attributes the
    /// handler's events to the caller.
    pub(super) fn run<F, E>(self, handler: F) -> AdminFuture<E>
    where
        F: Future<Output = Result<Response<Body>, E>> + Send + 'static,
        E: Send + 'static,
    {
        let call = Arc::new(self);
        let ending = Arc::clone(&call);
        let handler = on_behalf_of(call.caller.name().unwrap_or_default(), handler);
        let handler = CURRENT.scope(Arc::clone(&call), handler).inspect(move |answer| {
            if let Ok(answer) = answer {
                ending.end(answer);
            }
        });
        AdminFuture { handler: Some(handler.boxed()), call }
    }

    fn end(&self, answer: &Response<Body>) {
        let Some(reason) = denial_of(&self.caller, answer) else {
            return self.log(&result_of(answer));
        };
        if let Some(Entry { asked, .. }) = self.take() {
            self.audit.refused_for(Some(&self.caller), &asked, (reason.as_str(), ""), "");
        }
    }

    fn log(&self, result: &str) {
        if let Some(Entry { asked, changes }) = self.take()
            && (self.logs_reads || changes.is_some())
        {
            self.audit.admin(&self.caller, &asked, &changes.unwrap_or_default(), result);
        }
    }

    fn take(&self) -> Option<Entry> {
        self.entry.lock().take()
    }

    /// True if a change has begun and is not logged yet.
    fn is_changing(&self) -> bool {
        self.entry.lock().as_ref().is_some_and(|entry| entry.changes.is_some())
    }
}

impl Drop for AdminCall {
    fn drop(&mut self) {
        if self.is_changing() {
            self.log(UNKNOWN);
        }
    }
}

/// The response future of an admin call. Dropping it does not cancel a change.
pub struct AdminFuture<E: Send + 'static> {
    /// `None` once the handler has completed.
    handler: Option<BoxFuture<'static, Result<Response<Body>, E>>>,
    call: Arc<AdminCall>,
}

impl<E: Send + 'static> Future for AdminFuture<E> {
    type Output = Result<Response<Body>, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let handler = self.handler.as_mut().expect("future polled after completion");
        let answer = ready!(handler.poll_unpin(context));
        self.handler = None;
        Poll::Ready(answer)
    }
}

impl<E: Send + 'static> Drop for AdminFuture<E> {
    fn drop(&mut self) {
        // A handler that panicked must not be polled again.
        if self.call.is_changing()
            && !std::thread::panicking()
            && let Some(handler) = self.handler.take()
            && let Ok(runtime) = Handle::try_current()
            && let Some(permit) = self.call.audit.admit_abandoned()
        {
            let trace = current::Call::new(current::trace_id(), None);
            runtime.spawn(trace.scope(handler.map(move |_| drop(permit))));
        }
    }
}
