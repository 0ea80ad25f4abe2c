//! The routes to the child shards of a split. Commands that were queued for the parent shard are
//! redirected to the child that owns their keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ShardRoute;
use crate::cluster::{placement_hash, slice_of};
use crate::command::Change;
use crate::error::{Error, Reason};
use crate::prelude::*;
use crate::raft::queued::{Origin, QueuedCommands};
use crate::types::Key;

/// The routes to all child shards. Clones share the routes.
#[derive(Clone)]
pub(super) struct ChildRoutes(Arc<[Arc<ShardRoute>]>);

impl ChildRoutes {
    /// Wraps `routes`, which must hold the route to every child shard, ordered by hash range.
    pub(super) fn new(routes: &[Arc<ShardRoute>]) -> Self {
        Self(routes.into())
    }

    /// Redirects commands that were queued for the parent shard.
    pub(super) fn queue(&self, queued: QueuedCommands) {
        let Origin::Caller { command, .. } = &queued.origin else {
            // Reject forwarded commands, because the node that forwarded them redirects them itself
            // once it learns of the split.
            return queued.refuse(ended());
        };

        let slices: BTreeSet<usize> = match &command.change {
            // The key's child shard may not be the lease's home, and would report a live lease as
            // missing. The router verifies the lease and retries.
            Change::Txn(txn) if txn.leases().next().is_some() => return queued.refuse(ended()),
            Change::Put { .. }
            | Change::Delete { .. }
            | Change::PutMany { .. }
            | Change::Txn(_) => {
                command.change.keys().into_iter().map(|key| self.slice(key)).collect()
            }
            // The router retries these kinds of command on the child shards.
            Change::DeleteMany { .. }
            | Change::Lease(_)
            | Change::Etcd(_)
            | Change::Index(_)
            | Change::Tick
            | Change::Check { .. }
            | Change::Split(_)
            | Change::History(_)
            | Change::TxnStep(_) => {
                return queued.refuse(ended());
            }
        };
        if slices.len() > 1 {
            // Reject a write whose keys now span several child shards, because only the router can
            // keep such a write atomic, using two-phase commit.
            return queued.refuse(apart());
        }

        self.0[slices.first().copied().unwrap_or(0)].queue(queued);
    }

    fn slice(&self, key: &Key) -> usize {
        let slices = u32::try_from(self.0.len()).expect("the shard count fits in a u32");
        slice_of(placement_hash(key.as_bytes(), self.0[0].key_groups()), slices) as usize
    }
}

fn apart() -> Error {
    let message = "the shard was split, and the keys of the write are in several shards now; the write was not applied; try again";
    Error::new(Reason::NoLeader, message)
}

fn ended() -> Error {
    Error::new(Reason::NoLeader, "the shard was split into new shards; the write was not applied")
}
