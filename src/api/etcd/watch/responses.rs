//! Converts the events of a watch into etcd's messages.

use bytes::Bytes;
use kvstore_core::command::etcd::{Revision, etcd_key};
use kvstore_db::state_machine::etcd::EtcdEvent;
use kvstore_net::proto::etcd::etcdserverpb::WatchResponse;
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use kvstore_net::proto::etcd::mvccpb::{Event, KeyValue};
use prost::Message as _;
use prost::encoding::message;

use crate::etcd::convert::key_value;

/// A fragment is smaller than this, unless it has a single event. This is etcd's default size, which
/// fits the 4 MiB that gRPC clients accept by default.
const FRAGMENT_BYTES: usize = 2 << 20;

/// The field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// Converts an event of `revision`. A deleted key has only its name and that revision.
pub(super) fn event(revision: Revision, event: &EtcdEvent, has_previous: bool) -> Event {
    let deleted = || KeyValue {
        key: Bytes::copy_from_slice(&etcd_key(&event.key)),
        mod_revision: revision.cast_signed(),
        ..KeyValue::default()
    };
    let kind = if event.current.is_some() { EventType::Put } else { EventType::Delete };

    Event {
        r#type: kind.into(),
        kv: Some(event.current.clone().map_or_else(deleted, key_value)),
        prev_kv: event.previous.as_ref().filter(|_| has_previous).cloned().map(key_value),
    }
}

/// Divides the events of `response` among as few responses as possible. All but the last are marked
/// as fragments.
pub(super) fn fragments(mut response: WatchResponse) -> Vec<WatchResponse> {
    if response.encoded_len() < FRAGMENT_BYTES {
        return vec![response];
    }

    let events = std::mem::take(&mut response.events);
    let empty = WatchResponse { fragment: true, ..response };
    let mut fragments = Vec::new();
    let mut last = empty.clone();
    let mut bytes = empty.encoded_len();

    for event in events {
        let event_bytes = message::encoded_len(EVENTS_FIELD, &event);
        if bytes + event_bytes >= FRAGMENT_BYTES && !last.events.is_empty() {
            fragments.push(std::mem::replace(&mut last, empty.clone()));
            bytes = empty.encoded_len();
        }
        bytes += event_bytes;
        last.events.push(event);
    }

    fragments.push(WatchResponse { fragment: false, ..last });
    fragments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_are_full_and_only_the_last_is_unmarked() {
        let shape = |sizes: &[usize]| -> Vec<(usize, bool)> {
            let put = |kib: &usize| Event {
                kv: Some(KeyValue { value: vec![0; kib << 10].into(), ..KeyValue::default() }),
                ..Event::default()
            };
            let response = WatchResponse {
                events: sizes.iter().map(put).collect(),
                ..WatchResponse::default()
            };
            fragments(response).iter().map(|it| (it.events.len(), it.fragment)).collect()
        };

        assert_eq!(shape(&[1_000, 1_000]), [(2, false)]);
        assert_eq!(shape(&[1_000, 1_000, 100, 1]), [(2, true), (2, false)]);
        assert_eq!(shape(&[3_000]), [(1, false)]);
        assert_eq!(shape(&[1, 3_000, 1]), [(1, true), (1, true), (1, false)]);
    }
}
