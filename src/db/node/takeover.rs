//! Adopts data that was not written through Raft, as the state of single-replica groups. The data
//! comes from a restored backup, or from a release without Raft groups.
//!
//! No log contains this data, so a replica that joins later must receive it as a snapshot. Each
//! engine is therefore marked as having applied entries that were since compacted away.
//!
//! The data may be older than writes that clients have seen, so all shards skip ahead to a new
//! minimum key version (`raft/state/version_floor`). That version is chosen here, at the first
//! start, because a restored directory may be copied or started long after the restore.
//!
//! Every step is idempotent. Completion is recorded last, in the data directory's identity file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kvstore_core::cluster::ClusterState;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::engine::Environment;
use kvstore_storage::util::fs::FileSystem;
use kvstore_storage::util::time::{Clock as _, SystemClock};

use crate::node::replica_table::ReplicaTable;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, Membership, NodeName};

/// Turns the engines of `environment` into the first replicas of the groups in `state`.
///
/// `node` must be the only member of `state`. The replica table is written to `directory`. Performs
/// blocking I/O.
///
/// # Errors
///
/// Engine and I/O errors; CORRUPTION if the replica table is corrupt.
pub fn take_over(
    fs: &Arc<dyn FileSystem>,
    directory: PathBuf,
    environment: &dyn Environment,
    state: &ClusterState,
    node: &NodeName,
) -> Result<()> {
    let failed = |error: io::Error| Error::new(Reason::Corruption, error.to_string());
    let mut table = ReplicaTable::open(Arc::clone(fs), directory).map_err(failed)?;
    let replicas: BTreeMap<_, _> = state
        .numbered()
        .filter_map(|(shard, _)| Some((GroupId(shard.0), state.replica_on(shard, node)?)))
        .collect();

    let groups: Vec<_> = replicas.keys().copied().collect();
    ReplicaState::raise_versions(environment, &groups, SystemClock.now())?;

    for (group, replica) in replicas {
        let voters = vec![BTreeSet::from([replica])];
        let members = Membership::new(voters, BTreeMap::from([(replica, node.clone())]));
        let members = members.map_err(|error| Error::new(Reason::Internal, error.to_string()))?;
        ReplicaState::take_over(environment, group, replica, members)?;
        if table.replica(group).is_none() {
            table.hold(group, replica).map_err(failed)?;
        }
    }

    if let (None, Some(member)) = (table.replica(GroupId::META), state.members.get(node)) {
        table.hold(GroupId::META, member.meta).map_err(failed)?;
    }
    Ok(())
}

/// Returns true if no shard engine in `environment` was ever written to. Performs blocking I/O.
///
/// # Errors
///
/// Engine errors.
pub fn is_empty(environment: &dyn Environment) -> Result<bool> {
    for name in environment.list()? {
        if name.starts_with("shard-") && !ReplicaState::is_unwritten(&*environment.open(&name)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}
