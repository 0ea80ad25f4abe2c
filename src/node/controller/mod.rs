//! Moves the cluster towards the state that it has agreed on: replicas move, nodes leave, lost
//! nodes are replaced.
//!
//! Every node runs three tasks, and no request waits for them. Both read the cluster's state and do
//! at most one step for each group. They remember nothing that matters: after a crash the next
//! leader goes on.
//!
//! * [`move_replicas`] works for the **shards** that this node leads. It carries on the change that
//!   the state names, and reports the membership that the group has committed. The leader always
//!   knows that best.
//! * [`govern()`] works while this node leads the **meta group**. It begins changes, keeps the
//!   members of the meta group, gives up nodes that were silent for too long, and lets go of nodes
//!   that have left.
//! * [`split`] works while this node leads the **shard with all keys**. It copies them to the
//!   shards that follow.
//!
//! # How a shard moves
//!
//! | step | done by | after a crash then |
//! |---|---|---|
//! | the state names a change: replica R comes to node A, replica S leaves node B | the meta group's leader | the change is carried on |
//! | A makes R, empty (`node/replicas`) | A | A opens it |
//! | R is a learner and gets entries or a snapshot | the shard's leader | the next leader sees the learner |
//! | R has nearly all entries; if S leads, it hands over | the shard's leader | the next leader goes on |
//! | R votes and S does not, by a joint membership | the shard's leader | the next leader ends the joint membership |
//! | the state names R and not S, and the change is over | the shard's leader | it, or the next one, reports again |
//! | B erases S (`node/replicas`) | B | B erases it at the start |

mod reconcile;
mod replica_moves;
mod splitting;

pub(super) use self::reconcile::govern;
pub(super) use self::replica_moves::move_replicas;
pub(super) use self::splitting::split;
