//! Converts a watcher's messages into responses, and applies `filter` and `fields` to the changes.

use std::collections::VecDeque;
use std::sync::Arc;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::budget::Account;
use kvstore_db::raft::blocking::compute;
use kvstore_db::router::{ReadItem, Selection, WatchMessage, WatchUpdate};
use kvstore_db::state_machine::Event as Change;
use kvstore_net::proto::v1::{self, Event, EventKind, WatchResponse};

use super::MESSAGE_BYTES;

/// Maximum bytes of JSON that one message may parse on a runtime thread.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The form in which a client receives values.
#[derive(Clone)]
pub(super) struct EventFormat {
    pub(super) keys_only: bool,
    pub(super) selection: Option<Arc<Selection>>,
}

/// Upper bounds for the cost of applying a selection to a batch of changes.
#[derive(Default)]
struct RenderCost {
    parsed_bytes: usize,
    /// The size of the changes and of the responses.
    memory_bytes: usize,
}

impl RenderCost {
    fn of(selection: &Selection, events: usize, bytes: usize) -> Self {
        // A projection names only the parts that exist, and a part's pointer is at most twice as
        // long as the document.
        let growth = (events * selection.growth_bytes()).min(2 * bytes * selection.fields.len());
        Self {
            parsed_bytes: bytes * selection.passes() + events * selection.text_bytes(),
            memory_bytes: 2 * bytes + growth + events * (size_of::<Change>() + size_of::<Event>()),
        }
    }
}

impl EventFormat {
    /// Returns the responses for `update`. The caller must charge them before it yields.
    pub(super) async fn render(
        &self,
        update: WatchUpdate,
        account: Option<&Arc<Account>>,
    ) -> Result<VecDeque<WatchResponse>> {
        let cost = match (&update, &self.selection) {
            (WatchUpdate::Changes(batch), Some(selection)) => {
                RenderCost::of(selection, batch.events, batch.bytes)
            }
            _ => RenderCost::default(),
        };
        if cost.parsed_bytes <= INLINE_BYTES_MAX {
            return Ok(responses(update.into_message(), self));
        }

        // The watcher has just waited for free memory. Take that memory before yielding, or all
        // watchers of a change would find the same memory free.
        let charge = account.map(|account| account.force(cost.memory_bytes));
        let format = self.clone();
        let render = move || (responses(update.into_message(), &format), charge);
        match Box::pin(compute(render)).await {
            Ok((responses, _charge)) => Ok(responses),
            Err(error) => Err(Error::new(Reason::Internal, format!("a watch failed: {error}"))),
        }
    }

    /// Converts a change into an event.
    fn event(&self, change: Change) -> Event {
        let (kind, mut item) = change.into_item();
        let event =
            |kind: EventKind, item: ReadItem| Event { kind: kind.into(), item: Some(item.into()) };
        let Some(value) = item.value.take() else { return event(kind, item) };

        item.value = match &self.selection {
            // The change log lacks the previous value, so the client may or may not have the key.
            Some(selection) if !selection.matches(&value) => {
                return event(
                    EventKind::Unmatched,
                    ReadItem { ttl_seconds: None, lease: None, ..item },
                );
            }
            _ if self.keys_only => None,
            Some(selection) => Some(selection.project(value)),
            None => Some(value),
        };
        event(kind, item)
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

#[cfg(test)]
mod tests {
    use kvstore_core::types::{Key, Value, Version};
    use kvstore_db::budget::testing::{expensive_document, field_test, seeds};
    use kvstore_db::state_machine::EventKind as ChangeKind;
    use kvstore_json::Pointer;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::test_allocator::allocations;

    /// Ranges and counts evaluate a selection in the same way, and charge the same parsed bytes.
    #[test]
    fn every_kind_of_filter_is_charged_for_its_work() {
        for seed in seeds(300) {
            println!("KVSTORE_SIM_SEED={seed}");
            let mut random = StdRng::seed_from_u64(seed);
            let levels = random.random_range(0..=120);
            let document = expensive_document(&mut random, levels);
            let field = Pointer::parse(&"/a".repeat(random.random_range(0..=levels)));
            let selection = Selection {
                tests: vec![field_test(&mut random, levels); random.random_range(0..4)],
                fields: field.into_iter().filter(|_| random.random()).collect(),
                ..Selection::default()
            };
            let cost = RenderCost::of(&selection, 1, document.len());

            let input_bytes = document.len();
            let key = Key::new("k".to_owned()).expect("a key");
            let kind = ChangeKind::Put { value: Value::Json(document.into()), lives_ms: None };
            let change = Change { key, version: Version(1), kind };
            let format = EventFormat { keys_only: false, selection: Some(Arc::new(selection)) };
            let (event, allocated) = allocations(|| format.event(change));

            assert!(allocated.bytes <= 6 * cost.parsed_bytes, "{allocated:?}");
            assert!(input_bytes + size_bytes(&event) <= cost.memory_bytes);
        }
    }
}
