//! A reference model of etcd's key/value operations, which shares no code with the state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvstore_net::proto::etcd::etcdserverpb::compare::{CompareResult, TargetUnion};
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseOp, TxnRequest, TxnResponse,
};
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use kvstore_net::proto::etcd::mvccpb::{Event, KeyValue};

/// The keys at one revision.
pub(super) type State = BTreeMap<Bytes, KeyValue>;

/// The changes that one request makes to the state at a revision.
pub(super) struct Execution<'a> {
    /// The states up to the one that the request starts from, indexed by revision.
    states: &'a [State],
    pub(super) state: State,
    pub(super) events: Vec<Event>,
}

/// True if `key` is in the range that etcd's `start` and `end` describe.
pub(super) fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => (start..end).contains(&key),
    }
}

impl<'a> Execution<'a> {
    /// Starts from the last of `states`.
    pub(super) fn new(states: &'a [State]) -> Self {
        let state = states.last().expect("there is an initial state").clone();
        Self { states, state, events: Vec::new() }
    }

    /// Runs a transaction that is not nested, and returns its response without headers.
    pub(super) fn txn(&mut self, txn: &TxnRequest) -> TxnResponse {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &txn.success } else { &txn.failure };

        let responses = branch.iter().map(|operation| match &operation.request {
            Some(Request::RequestRange(range)) => Response::ResponseRange(self.range(range)),
            Some(Request::RequestPut(put)) => Response::ResponsePut(self.put(put)),
            Some(Request::RequestDeleteRange(delete)) => {
                Response::ResponseDeleteRange(self.delete_range(delete))
            }
            other => panic!("the model does not support {other:?}"),
        });
        let responses = responses.map(|it| ResponseOp { response: Some(it) }).collect();
        TxnResponse { header: None, succeeded, responses }
    }

    /// Deletes the keys of a lease.
    pub(super) fn end_lease(&mut self, lease: i64) {
        self.delete(|record| record.lease == lease);
    }

    /// Supports the comparison of compare-and-swap, in which a missing key has revision 0.
    fn holds(&self, compare: &Compare) -> bool {
        assert_eq!(compare.result(), CompareResult::Equal);
        let actual = self.state.get(&compare.key).map_or(0, |record| record.mod_revision);
        compare.target_union == Some(TargetUnion::ModRevision(actual))
    }

    fn range(&self, range: &RangeRequest) -> RangeResponse {
        let state = match usize::try_from(range.revision) {
            Ok(revision @ 1..) => self.states.get(revision).unwrap_or(&self.state),
            _ => &self.state,
        };
        let selected = state.values().filter(|it| contains(&range.key, &range.range_end, &it.key));
        let mut kvs: Vec<_> = selected.cloned().collect();
        let count = i64::try_from(kvs.len()).expect("there are few keys");

        let more = (1..count).contains(&range.limit);
        if more {
            kvs.truncate(usize::try_from(range.limit).expect("the limit is positive"));
        }
        RangeResponse { header: None, kvs, more, count }
    }

    fn put(&mut self, put: &PutRequest) -> PutResponse {
        let revision = self.next_revision();
        let previous = self.state.get(&put.key).cloned();
        let record = KeyValue {
            key: put.key.clone(),
            create_revision: previous.as_ref().map_or(revision, |it| it.create_revision),
            mod_revision: revision,
            version: previous.as_ref().map_or(1, |it| it.version + 1),
            value: put.value.clone(),
            lease: put.lease,
        };

        self.state.insert(put.key.clone(), record.clone());
        self.events.push(Event {
            r#type: EventType::Put.into(),
            kv: Some(record),
            prev_kv: previous.clone(),
        });
        PutResponse { header: None, prev_kv: previous.filter(|_| put.prev_kv) }
    }

    fn delete_range(&mut self, delete: &DeleteRangeRequest) -> DeleteRangeResponse {
        let records = self.delete(|record| contains(&delete.key, &delete.range_end, &record.key));
        let deleted = i64::try_from(records.len()).expect("there are few keys");
        DeleteRangeResponse {
            header: None,
            deleted,
            prev_kvs: if delete.prev_kv { records } else { Vec::new() },
        }
    }

    fn delete(&mut self, selects: impl Fn(&KeyValue) -> bool) -> Vec<KeyValue> {
        let records: Vec<_> = self.state.values().filter(|it| selects(it)).cloned().collect();
        for record in &records {
            self.state.remove(&record.key);
            self.events.push(deletion(record.clone(), self.next_revision()));
        }
        records
    }

    fn next_revision(&self) -> i64 {
        i64::try_from(self.states.len()).expect("a run is short")
    }
}

/// Returns the event that deletes `previous` at `revision`.
pub(super) fn deletion(previous: KeyValue, revision: i64) -> Event {
    let tombstone =
        KeyValue { key: previous.key.clone(), mod_revision: revision, ..KeyValue::default() };
    Event { r#type: EventType::Delete.into(), kv: Some(tombstone), prev_kv: Some(previous) }
}
