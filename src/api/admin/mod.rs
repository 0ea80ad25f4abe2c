//! The administration that the request path needs: REST and the public services change users and
//! indexes, and every call consults the cluster. `kvstore_server::admin` has the admin services.
//!
//! * `authorize`: the permissions of the admin RPCs, and their check when a call is about to run.
//! * `changes`: describes changes for the audit log.
//! * `cluster`: the [`ClusterAdmin`](cluster::ClusterAdmin) trait, through which all cluster operations go.
//! * `member`: the implementation of that trait for a node.
//! * `certificates`: revokes and allows single client certificates.
//! * `data_rpcs`, `load`: the admin RPCs that carry bulk data or measure the transport.
//! * `indexes`: creates, lists and drops secondary indexes.
//! * `preconditions`: conditional changes of the configuration.
//! * `slow`: the slow request log.
//! * `split`: the start and the progress of a resharding.
//! * `users`: users, roles and tokens.

pub mod authorize;
pub(crate) mod certificates;
pub mod changes;
pub mod cluster;
pub mod data_rpcs;
mod indexes;
pub mod load;
pub mod member;
pub mod preconditions;
mod reused_names;
mod slow;
pub mod split;
pub mod users;
