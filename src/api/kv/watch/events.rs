//! Converts a watcher's messages into responses, and applies `filter` and `fields` to the changes.

use std::collections::VecDeque;
use std::sync::Arc;

use super::MESSAGE_BYTES;
use crate::error::{Error, Reason, Result};
use crate::proto::v1::{self, Event, EventKind, WatchResponse};
use crate::raft::blocking::offload;
use crate::router::{ReadItem, Selection, WatchMessage, WatchUpdate};
use crate::state_machine::{Event as Change, EventKind as ChangeKind};

/// Maximum bytes of JSON that one message may parse on a runtime thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The form in which a client receives values.
#[derive(Clone)]
pub(super) struct EventFormat {
    pub(super) keys_only: bool,
    pub(super) selection: Option<Arc<Selection>>,
}

impl EventFormat {
    /// Returns the responses for `update`.
    pub(super) async fn render(&self, update: WatchUpdate) -> Result<VecDeque<WatchResponse>> {
        let parsed_bytes = match (&update, &self.selection) {
            (WatchUpdate::Changes(batch), Some(selection)) => {
                batch.bytes * selection.passes() + batch.events * selection.text_bytes()
            }
            _ => 0,
        };
        let message = update.into_message();
        if parsed_bytes <= INLINE_BYTES_MAX {
            return Ok(responses(message, self));
        }
        let format = self.clone();
        let rendered = Box::pin(offload(move || responses(message, &format))).await;
        rendered.map_err(|error| Error::new(Reason::Internal, format!("a watch failed: {error}")))
    }

    /// Converts a change into an event.
    fn event(&self, change: Change) -> Event {
        let Change { key, version, kind } = change;
        let mut item = ReadItem { key, value: None, version, ttl_seconds: None, lease: None };
        let event =
            |kind: EventKind, item: ReadItem| Event { kind: kind.into(), item: Some(item.into()) };
        let (value, lives_ms, lease) = match kind {
            ChangeKind::Put { value, lives_ms } => (value, lives_ms, None),
            ChangeKind::PutLeased { value, lease } => (value, None, Some(lease)),
            ChangeKind::Deleted => return event(EventKind::Deleted, item),
            ChangeKind::Expired => return event(EventKind::Expired, item),
        };
        item.value = match &self.selection {
            // The change log lacks the previous value, so the client may or may not have the key.
            Some(selection) if !selection.matches(&value) => {
                return event(EventKind::Unmatched, item);
            }
            _ if self.keys_only => None,
            Some(selection) => Some(selection.project(value)),
            None => Some(value),
        };
        let seconds = |millis: u64| u32::try_from(millis.div_ceil(1_000)).unwrap_or(u32::MAX);
        event(EventKind::Put, ReadItem { ttl_seconds: lives_ms.map(seconds), lease, ..item })
    }
}

/// Splits a message into responses of bounded size. The last response carries the token.
pub(super) fn responses(message: WatchMessage, format: &EventFormat) -> VecDeque<WatchResponse> {
    let WatchMessage { reset, state, events, token } = message;
    let mut responses = VecDeque::new();
    let mut response = WatchResponse { reset, ..WatchResponse::default() };
    let mut bytes = 0;
    let state = state.into_iter().map(stored);
    for event in state.chain(events.into_iter().map(|event| format.event(event))) {
        let size = size_bytes(&event);
        if bytes > 0 && bytes + size > MESSAGE_BYTES {
            responses.push_back(std::mem::take(&mut response));
            bytes = 0;
        }
        bytes += size;
        response.events.push(event);
    }
    response.token = token.unwrap_or_default();
    if response != WatchResponse::default() {
        responses.push_back(response);
    }
    responses
}

fn size_bytes(event: &Event) -> usize {
    let Some(item) = &event.item else { return 0 };
    let value = match &item.content {
        Some(v1::item::Content::Value(text)) => text.len(),
        Some(v1::item::Content::Raw(bytes)) => bytes.len(),
        None => 0,
    };
    item.key.len() + value
}

/// Converts a key of the initial snapshot into an event.
fn stored(item: ReadItem) -> Event {
    Event { kind: EventKind::Put.into(), item: Some(item.into()) }
}
