//! Takes over data that no group has written: that of a node from before nodes had groups, or of a
//! backup. It becomes the state of groups with one replica.
//!
//! No log has this data, so a replica that joins later has to get it as files. Each engine is
//! therefore marked as one that has applied entries which were cut off.
//!
//! The data may be older than writes that clients have seen, so all shards continue from a new
//! version floor (`raft/state/version_floor`). The floor is chosen here, at the first start,
//! because a restored directory may be copied or started long after the restore.
//!
//! Every step may be repeated. The data directory's identity notes last that the data was taken
//! over.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::cluster::ClusterState;
use crate::error::{Error, Reason, Result};
use crate::node::replica_table::ReplicaTable;
use crate::raft::state::ReplicaState;
use crate::raft::types::{GroupId, Membership, NodeName};
use crate::storage::Environment;
use crate::util::fs::FileSystem;
use crate::util::time::{Clock as _, SystemClock};

/// Makes the engines of `environment` the first replicas of the groups of `state`.
///
/// The state has the one node `node`. The table of replicas goes into `directory`. Blocks.
///
/// # Errors
///
/// Those of engines and disk; CORRUPTION if the table is damaged.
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

/// True if no engine of a shard in `environment` was ever written to. Blocks.
///
/// # Errors
///
/// Those of the engines.
pub fn is_empty(environment: &dyn Environment) -> Result<bool> {
    for name in environment.list()? {
        if name.starts_with("shard-") && !ReplicaState::is_unwritten(&*environment.open(&name)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}
