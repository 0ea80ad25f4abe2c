//! The routes that follow the one to a shard that was split. Each command goes on to the shard of
//! its key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ShardRoute;
use crate::cluster::{key_hash, slice_of};
use crate::command::{Change, Command, Outcome};
use crate::error::{Error, Kind, Reason, Result};
use crate::raft::queued::{Origin, Queued, unknown};
use crate::raft::types::spawn;
use crate::ticket::Ticket;
use crate::types::Key;

/// See the [module](self). Clones are the same routes.
#[derive(Clone)]
pub(super) struct Heirs(Arc<[Arc<ShardRoute>]>);

impl Heirs {
    /// The routes to all slices of the hash space, in order.
    pub(super) fn new(routes: &[Arc<ShardRoute>]) -> Self {
        Self(routes.into())
    }

    /// Queues commands that were meant for the shard that has ended.
    pub(super) fn queue(&self, queued: Queued) {
        let Origin::Caller { command, .. } = &queued.origin else {
            // The other node will hear of the split, too.
            return queued.refuse(ended());
        };
        let slice = match &command.change {
            Change::Put { key, .. } | Change::Delete { key, .. } => Some(self.slice(key)),
            Change::Txn(txn) => {
                let slices: BTreeSet<usize> = txn.keys().map(|key| self.slice(key)).collect();
                if slices.len() > 1 {
                    return queued.refuse(apart());
                }
                Some(slices.first().copied().unwrap_or(0))
            }
            Change::PutMany { entries, .. } => {
                let mut slices = entries.iter().map(|(key, _)| self.slice(key));
                let first = slices.next().unwrap_or(0);
                slices.all(|slice| slice == first).then_some(first)
            }
            // The router begins anew with the shards that follow.
            Change::DeleteMany { .. }
            | Change::Tick
            | Change::Check { .. }
            | Change::Split(_)
            | Change::History(_)
            | Change::TxnStep(_) => {
                return queued.refuse(ended());
            }
        };
        match slice {
            Some(slice) => self.0[slice].queue(queued),
            None => self.distribute(queued),
        }
    }

    fn slice(&self, key: &Key) -> usize {
        let slices = u32::try_from(self.0.len()).expect("the configuration allows few shards");
        slice_of(key_hash(key.as_bytes()), slices) as usize
    }

    /// Queues a batch for several shards, and answers its caller when all have answered.
    fn distribute(&self, queued: Queued) {
        if !queued.take() {
            return;
        }
        let Origin::Caller { command, caller, maybe_applied } = queued.into_origin() else {
            return;
        };
        let Command { change: Change::PutMany { entries, ttl }, request_id } = command else {
            return;
        };
        let mut parts: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for entry in entries {
            parts.entry(self.slice(&entry.0)).or_default().push(entry);
        }
        let propose = |(slice, entries): (usize, Vec<_>)| {
            let change = Change::PutMany { entries, ttl };
            self.0[slice].propose(Command { change, request_id: request_id.clone() })
        };
        let tickets: Vec<_> = parts.into_iter().map(propose).collect();
        spawn(async move { caller.answer(joined(tickets, maybe_applied).await) });
    }
}

/// Joins the answers to the parts of a batch.
async fn joined(tickets: Vec<Result<Ticket>>, maybe_applied: bool) -> Result<Outcome> {
    let (mut stored, mut failure) = (0, None);
    let mut is_certain = !maybe_applied;
    for ticket in tickets {
        let answer = match ticket {
            Ok(ticket) => ticket.await,
            Err(error) => Err(error),
        };
        match answer {
            Ok(Outcome::PutMany { count }) => stored += count,
            Ok(other) => failure = Some(Ok(other)),
            Err(error) => {
                is_certain &= error.kind() != Kind::Unknown;
                failure = Some(Err(error));
            }
        }
    }
    match failure {
        None => Ok(Outcome::PutMany { count: stored }),
        Some(failure) if stored == 0 && is_certain => failure,
        Some(Err(error)) => Err(unknown(error.message())),
        Some(Ok(_)) => Err(unknown("some shards have stored their part of the batch, not all")),
    }
}

fn apart() -> Error {
    let message = "the shard was split, and the keys of the transaction are in several shards now; it was not applied; try again";
    Error::new(Reason::NoLeader, message)
}

fn ended() -> Error {
    Error::new(Reason::NoLeader, "the shard was split into others; it was not applied")
}
