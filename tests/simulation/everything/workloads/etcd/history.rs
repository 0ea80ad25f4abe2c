//! The history of revisions, which is copied from the replicas' change logs before they are trimmed.

use std::cell::{Cell, RefCell};

use kvstore_core::command::etcd::{EtcdResponse, Record, Revision, etcd_key};
use kvstore_db::raft::Replica;
use kvstore_db::state_machine::etcd::{EtcdEvent, decode_revision, read_detached};
use kvstore_db::state_machine::read_changes;
use kvstore_net::proto::etcd::mvccpb::event::EventType;
use kvstore_net::proto::etcd::mvccpb::{Event, KeyValue};

use super::model::{State, deletion};
use super::{Check, Client, World};

/// Every revision of a run. All lists are indexed by revision.
pub(super) struct History {
    pub(super) events: RefCell<Vec<Vec<Event>>>,
    pub(super) states: RefCell<Vec<State>>,
    /// The time at which each revision was first found, in milliseconds.
    pub(super) found_ms: RefCell<Vec<u64>>,
    /// The highest revision that any client has received. A linearizable operation that starts now
    /// must see it.
    pub(super) seen: Cell<i64>,
    /// The highest compacted revision of any replica.
    pub(super) compacted: Cell<i64>,
}

/// Converts a revision to an index of the history's lists.
pub(super) fn index(revision: i64) -> usize {
    usize::try_from(revision).expect("a revision is not negative")
}

impl History {
    /// An empty store has revision 1.
    pub(super) fn new() -> Self {
        Self {
            events: RefCell::new(vec![Vec::new(); 2]),
            states: RefCell::new(vec![State::new(); 2]),
            found_ms: RefCell::new(vec![0; 2]),
            seen: Cell::new(1),
            compacted: Cell::new(0),
        }
    }

    pub(super) fn last(&self) -> i64 {
        i64::try_from(self.events.borrow().len() - 1).expect("a run is short")
    }

    pub(super) fn see(&self, revision: i64) {
        self.seen.set(self.seen.get().max(revision));
    }

    /// Fails if a client has received a revision that no replica has.
    pub(super) fn check_complete(&self) -> Check {
        let seen = self.seen.get();
        if seen > self.last() {
            return Err(format!("a client saw revision {seen}, but the last is {}", self.last()));
        }
        Ok(())
    }

    /// Appends the revisions that the running replicas have applied since the last call.
    pub(super) fn follow(&self, client: &Client<'_>) {
        let cluster = &client.deployment.cluster;
        for (_, running) in cluster.all_running() {
            if let Some(replica) = cluster.groups().find_map(|group| running.find_replica(group)) {
                self.copy_from(&replica, client.world);
            }
        }
    }

    fn copy_from(&self, replica: &Replica, world: &World) {
        let Some(bounds) = replica.state().history() else { return };
        let compacted = bounds.compacted().unwrap_or(0).cast_signed();
        self.compacted.set(self.compacted.get().max(compacted));

        // A standalone replica applies a command before it is durable.
        let applied = bounds.next.cast_signed() - 1;
        let committed = if replica.is_alone() { applied.min(self.seen.get()) } else { applied };
        let now_ms = world.now().ms;
        while self.last() < committed {
            let revision = self.last() + 1;
            let read = replica
                .state()
                .with_engine(|engine| read_changes(engine, revision.cast_unsigned(), 1));
            // The replica has trimmed the revision, or its disk has failed.
            let Ok(Some(changes)) = read else { return };

            let mut events = decode_revision(&changes.rows[0]).expect("a change row of etcd mode");
            for event in events.iter_mut().filter(|event| event.detached_bytes.is_some()) {
                let Some(record) = detached(replica, revision.cast_unsigned(), event) else {
                    return;
                };
                event.previous = Some(record);
                world.count("etcd: detached values");
            }

            self.append(events.into_iter().map(|event| convert(event, revision)).collect(), now_ms);
            if bounds.first > 2 {
                world.count("etcd: trimmed");
            }
        }
    }

    fn append(&self, events: Vec<Event>, now_ms: u64) {
        let mut state = self.states.borrow().last().expect("there is an initial state").clone();
        for event in &events {
            let record = event.kv.clone().expect("every event has a key");
            match event.r#type() {
                EventType::Put => state.insert(record.key.clone(), record),
                EventType::Delete => state.remove(&record.key),
            };
        }

        self.states.borrow_mut().push(state);
        self.events.borrow_mut().push(events);
        self.found_ms.borrow_mut().push(now_ms);
    }
}

/// Reads the detached previous record of `event`, unless the replica's disk has failed.
fn detached(replica: &Replica, revision: Revision, event: &EtcdEvent) -> Option<Record> {
    let keys = std::slice::from_ref(&event.key);
    let outcome = replica.state().with_engine(|engine| read_detached(engine, revision, keys));
    match outcome.ok()?.result {
        Ok(EtcdResponse::Page { mut result, .. }) => result.records.pop(),
        other => panic!("revision {revision} is retained, but its values are not: {other:?}"),
    }
}

fn convert(event: EtcdEvent, revision: i64) -> Event {
    let previous = event.previous.map(key_value);
    match event.current {
        Some(current) => {
            Event { r#type: EventType::Put.into(), kv: Some(key_value(current)), prev_kv: previous }
        }
        None => deletion(previous.expect("only a key that exists is deleted"), revision),
    }
}

fn key_value(Record { key, value, meta }: Record) -> KeyValue {
    KeyValue {
        key: etcd_key(&key).into_owned().into(),
        create_revision: meta.create_revision.cast_signed(),
        mod_revision: meta.mod_revision.cast_signed(),
        version: meta.writes.cast_signed(),
        value: value.bytes().clone(),
        lease: meta.lease.map_or(0, |id| id.get().cast_signed()),
    }
}
