//! The cluster controller: reconciliation loops that move replicas, remove nodes and replace lost
//! nodes until the cluster matches the cluster state.
//!
//! Every node runs three background tasks, which no request waits for. Each round reads the cluster
//! state and performs at most one step per group. The tasks keep no essential state in memory, so
//! after a crash the next leader resumes the work.
//!
//! * [`move_replicas`] acts on the **shards** that this node leads. It advances the membership
//!   change in the cluster state, and reports the group's committed membership, for which the
//!   leader is authoritative.
//! * [`reconcile_cluster`] acts while this node leads the **meta group**. It starts membership
//!   changes, maintains the meta group's membership, declares nodes lost that have been unreachable
//!   for too long, removes nodes that have left, and starts automatic splits (`automatic_split`).
//! * [`split`] acts during a **resharding**. It copies the current layout into the next layout.
//!
//! # How a replica moves
//!
//! | Step | Done by | After a crash |
//! |---|---|---|
//! | the cluster state records a change: add replica R on node A, remove replica S from node B | the meta group's leader | the change resumes |
//! | A creates an empty R (`node/replicas`) | A | A opens R |
//! | R becomes a learner and receives entries or a snapshot | the shard's leader | the next leader sees the learner |
//! | R has almost caught up; if S leads, it transfers leadership | the shard's leader | the next leader continues |
//! | a consistency check finds that the voters agree (`move_checks`) | the shard's leader | the next leader checks again |
//! | joint consensus promotes R and demotes S | the shard's leader | the next leader leaves the joint configuration |
//! | the cluster state lists R instead of S, which completes the change | the shard's leader | the same or the next leader reports again |
//! | B erases S (`node/replicas`) | B | B erases S at startup |

mod automatic_split;
mod move_checks;
mod reconcile;
mod replica_moves;
pub(crate) mod resharding;
pub(crate) mod shard_count;
pub(crate) mod split_countdown;
mod split_policy;
pub(crate) mod split_prediction;

pub(super) use self::reconcile::reconcile_cluster;
pub(super) use self::replica_moves::move_replicas;
pub(super) use self::resharding::split;
pub use self::split_countdown::Countdown;
pub(super) use self::split_countdown::PublishedCountdown;
pub use self::split_policy::SplitPolicy;
