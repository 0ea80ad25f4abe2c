//! The requests that clients have sent, and their check against the history.
//!
//! Revisions give a total order, so linearizability needs no search: each response must equal the
//! model's response at the revision in its header, and must not precede a revision that any client
//! had seen before the request. Conversely, exactly one request or lease must explain each revision.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{TxnRequest, TxnResponse};
use kvstore_net::proto::etcd::mvccpb::event::EventType;

use super::Check;
use super::history::{History, index};
use super::model::Execution;

/// Covers the slew of a shard's clock.
const TOLERANCE_MS: u64 = 300;

/// A request that was or may have been applied, written as a transaction.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) txn: TxnRequest,
    /// The lowest revision that the request may see.
    pub(super) floor: i64,
    /// The revision in the response's header, and the response without headers. `None` if the
    /// outcome is unknown.
    pub(super) outcome: Option<(i64, TxnResponse)>,
}

/// A lease whose grant was sent.
#[derive(Debug)]
pub(super) struct Lease {
    /// The lease must not expire before this time, in milliseconds.
    pub(super) expiry_ms: u64,
    pub(super) is_revocation_sent: bool,
    /// The revision in the response to the revocation.
    pub(super) revoked_at: Option<i64>,
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) operations: Vec<Operation>,
    pub(super) leases: BTreeMap<i64, Lease>,
}

impl Journal {
    /// Checks all requests. Returns the number of leases that expired with keys.
    pub(super) fn check(&self, history: &History) -> Check<usize> {
        let mut claimed = BTreeSet::new();
        for operation in &self.operations {
            if let Some(revision) = operation.check(history)?
                && !claimed.insert(revision)
            {
                return Err(format!("two writes were acknowledged with revision {revision}"));
            }
        }

        let mut unknown: Vec<_> =
            self.operations.iter().filter(|it| it.outcome.is_none()).collect();
        let mut expired = 0;
        for revision in (2..=history.last()).filter(|revision| !claimed.contains(revision)) {
            let events = &history.events.borrow()[index(revision)];
            if let Some(position) = unknown.iter().position(|it| it.explains(history, revision)) {
                // Values are unique, but several requests may explain the same deletions.
                if events.iter().any(|event| event.r#type() == EventType::Put) {
                    unknown.swap_remove(position);
                }
            } else {
                expired +=
                    usize::from(!self.check_lease_end(history, revision)?.is_revocation_sent);
            }
        }

        for (id, lease) in &self.leases {
            lease.revoked_at.map_or(Ok(()), |revision| check_released(history, *id, revision))?;
        }
        Ok(expired)
    }

    /// Checks that `revision` deletes exactly the keys of one lease, which was revoked or was due.
    fn check_lease_end(&self, history: &History, revision: i64) -> Check<&Lease> {
        let states = history.states.borrow();
        let events = &history.events.borrow()[index(revision)];
        let id = events.first().and_then(|it| it.prev_kv.as_ref()).map_or(0, |it| it.lease);

        let mut execution = Execution::new(&states[..index(revision)]);
        execution.end_lease(id);
        let Some(lease) = self.leases.get(&id).filter(|_| execution.events == *events) else {
            return Err(format!("no request explains revision {revision}: {events:?}"));
        };

        let found_ms = history.found_ms.borrow()[index(revision)];
        if !lease.is_revocation_sent && found_ms + TOLERANCE_MS < lease.expiry_ms {
            return Err(format!("lease {id} ended early, at {found_ms} ms: {lease:?}"));
        }
        check_released(history, id, revision).map(|()| lease)
    }
}

/// Checks that no key has the lease `id` from `revision` on.
fn check_released(history: &History, id: i64, revision: i64) -> Check {
    let states = history.states.borrow();
    let mut records = states[index(revision)..].iter().flat_map(|state| state.values());
    match records.find(|record| record.lease == id) {
        Some(record) => Err(format!("{record:?} outlives its lease, which ended at {revision}")),
        None => Ok(()),
    }
}

impl Operation {
    /// Checks the response, if there is one. Returns the revision that the request has created.
    fn check(&self, history: &History) -> Check<Option<i64>> {
        let Some((revision, response)) = &self.outcome else { return Ok(None) };
        let has_written = response.responses.iter().any(|it| match &it.response {
            Some(Response::ResponsePut(_)) => true,
            Some(Response::ResponseDeleteRange(delete)) => delete.deleted > 0,
            _ => false,
        });
        let base = revision - i64::from(has_written);
        if base < self.floor {
            return Err(format!("a linearizable request saw a stale revision: {self:?}"));
        }

        let states = history.states.borrow();
        let mut execution = Execution::new(&states[..=index(base)]);
        let expected = execution.txn(&self.txn);
        if expected != *response {
            return Err(format!(
                "a response differs from the state at its revision: {self:?}, but the model returns {expected:?}"
            ));
        }

        let events = &history.events.borrow()[index(*revision)];
        if has_written && execution.events != *events {
            return Err(format!(
                "an acknowledged write is not at its revision: {self:?}, but the history has {events:?}"
            ));
        }
        Ok(has_written.then_some(*revision))
    }

    fn explains(&self, history: &History, revision: i64) -> bool {
        let states = history.states.borrow();
        let mut execution = Execution::new(&states[..index(revision)]);
        execution.txn(&self.txn);

        let events = &history.events.borrow()[index(revision)];
        self.floor < revision && !events.is_empty() && execution.events == *events
    }
}
