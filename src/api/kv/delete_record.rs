//! Records a range delete in the audit log and in the event list, however the request ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_core::access::Caller;
use kvstore_core::cluster::key_hash;
use kvstore_core::error::{Kind, Result};
use kvstore_db::node::events::{DeleteOutcome, Event, EventKind, EventQueue};
use tokio::time::Instant;

use crate::Api;
use crate::call::Call;
use crate::middleware::audit::{Audit, AuditedCall};

/// The bounds of a range delete, as the client sent them. An empty bound is not set.
#[derive(Clone, Copy)]
pub(crate) struct Bounds<'a> {
    pub(crate) prefix: &'a str,
    pub(crate) start: &'a str,
    pub(crate) end: &'a str,
}

/// A running range delete. It is recorded when this value is dropped, because hyper drops the
/// handler of a client that disconnects.
pub(crate) struct DeleteRecord {
    audit: Arc<Audit>,
    caller: Caller,
    origin: Option<Arc<AuditedCall>>,
    events: Option<Arc<EventQueue>>,
    event: Event,
    deleted: Arc<AtomicU64>,
    outcome: DeleteOutcome,
    /// The result for the audit log.
    result: &'static str,
}

impl DeleteRecord {
    /// Records the start of a range delete. Call this before the first key is deleted, because users
    /// restore to the event's time.
    pub(crate) fn begin(api: &Api, call: &Call, bounds: Bounds<'_>) -> Self {
        let Bounds { prefix, start, end } = bounds;
        let user = call.caller.name().unwrap_or_default();
        let mut event = Event::new(EventKind::RangeDelete, "")
            .by(user)
            .with_restricted("prefix", prefix)
            .with_restricted("start", start)
            .with_restricted("end", end);
        if event.restricted.is_empty() {
            event = event.with_restricted("all", "true");
        }

        let events = api.events();
        if let Some(events) = &events {
            let series = key_hash(format!("{:?}", [user, prefix, start, end]).as_bytes());
            let limit = call.deadline.saturating_duration_since(Instant::now());
            events.begin_range_delete(&mut event, series, limit);
        }

        Self {
            audit: Arc::clone(&api.0.audit),
            caller: call.caller.clone(),
            origin: call.origin.clone(),
            events,
            event,
            deleted: Arc::default(),
            outcome: DeleteOutcome::Interrupted,
            result: "Cancelled",
        }
    }

    /// Returns the counter to which the router adds each deleted key.
    pub(crate) const fn deleted(&self) -> &Arc<AtomicU64> {
        &self.deleted
    }

    /// Records the router's result.
    pub(crate) fn end(mut self, result: &Result<u64>) {
        self.result = result.as_ref().map_or_else(|error| error.reason().as_str(), |_| "Ok");
        self.outcome = match result {
            Ok(_) => DeleteOutcome::Complete,
            Err(error) if matches!(error.kind(), Kind::Unknown | Kind::Internal) => {
                DeleteOutcome::Interrupted
            }
            Err(_) => DeleteOutcome::Failed,
        };
    }
}

impl Drop for DeleteRecord {
    fn drop(&mut self) {
        let deleted = self.deleted.load(Ordering::Relaxed);
        let event = std::mem::take(&mut self.event);

        self.audit.range_delete(&self.caller, self.origin.as_deref(), &event, deleted, self.result);
        if let Some(events) = &self.events {
            events.end_range_delete(event, deleted, self.outcome);
        }
    }
}
