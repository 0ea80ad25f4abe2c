//! Puts what is left of a cluster into one node, when the cluster has lost its majority for good.
//!
//! The nodes that are left do not run, and their files do not change. Every shard is taken from the
//! node that has most of it (`raft/state/stored_replicas`). The result is the data of a node by itself,
//! like a restored backup. So it becomes a cluster with an identity of its own, in which no lost
//! node can ever vote.
//!
//! Caller: `server/recover`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::held;
use super::meta::documents;
use crate::access::Document;
use crate::cluster::{ClusterState, NodeName};
use crate::error::{Error, Reason, Result};
use crate::raft::state::{StoredReplica, StoredReplicas};
use crate::raft::types::GroupId;
use crate::storage::Environment;
use crate::types::ShardId;
use crate::util::fs::FileSystem;

/// A node that is left, by its files.
pub struct SurvivingNode {
    node: NodeName,
    remains: StoredReplicas,
}

/// A shard, and the node that has most of it.
struct RecoverableShard {
    shard: ShardId,
    /// The position of the node, and its replica; `None` if no node has one.
    from: Option<(usize, StoredReplica)>,
}

/// The data that can be recovered. See the [module](self).
pub struct Recovery {
    left: Vec<SurvivingNode>,
    state: ClusterState,
    users: Option<Document>,
    shards: Vec<RecoverableShard>,
}

impl SurvivingNode {
    /// Locks the files of `node` in `directory`, whose engines and log are in the parts `engines`
    /// and `log`. Blocks.
    ///
    /// # Errors
    ///
    /// When a process has them open, the node never was a member, or a file is damaged.
    pub fn open(
        fs: &Arc<dyn FileSystem>,
        directory: &Path,
        (engines, log): (PathBuf, PathBuf),
        node: NodeName,
    ) -> Result<Self> {
        let held = held(Arc::clone(fs), directory.to_owned());
        let held = held.map_err(|error| Error::new(Reason::Corruption, error.to_string()))?;
        let held = held.ok_or_else(|| {
            let message = format!("{} holds no replica of a cluster", directory.display());
            Error::new(Reason::FailedPrecondition, message)
        })?;
        Ok(Self { node, remains: StoredReplicas::open(fs, engines, log, held)? })
    }
}

impl Recovery {
    /// Looks at what the nodes have. Blocks.
    ///
    /// # Errors
    ///
    /// CORRUPTION for damaged files. FAILED_PRECONDITION if no node knows the cluster's state.
    pub fn plan(mut left: Vec<SurvivingNode>) -> Result<Self> {
        let meta = match latest(&left, GroupId::META)? {
            Some((position, _)) => left[position].remains.take(GroupId::META)?,
            None => None,
        };
        let (state, users) = meta.map_or(Ok((None, None)), |meta| documents(&meta))?;
        let state = state.ok_or_else(|| {
            if let Some(damage) = left.iter().flat_map(|left| left.remains.damaged()).next() {
                let message = format!("no node has the state of the cluster whole: {damage}");
                return Error::new(Reason::Corruption, message);
            }
            let message = "none of these nodes has heard what its cluster has agreed on, so no data is there to recover";
            Error::new(Reason::FailedPrecondition, message)
        })?;
        let find =
            |shard: ShardId| Ok(RecoverableShard { shard, from: latest(&left, GroupId(shard.0))? });
        let shards = state.serving().map(|(shard, _)| find(shard)).collect::<Result<_>>()?;
        Ok(Self { left, state, users, shards })
    }

    /// The members of the cluster, as far as these nodes know.
    pub fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.state.members.keys()
    }

    /// The nodes that are left.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.left.iter().map(|left| &left.node)
    }

    /// The users of the cluster, if there are any.
    pub const fn users(&self) -> Option<&Document> {
        self.users.as_ref()
    }

    /// The number of shards that callers use.
    pub fn count(&self) -> usize {
        self.shards.len()
    }

    /// Shards that no node has.
    pub fn lost(&self) -> Vec<ShardId> {
        self.shards.iter().filter(|found| found.from.is_none()).map(|found| found.shard).collect()
    }

    /// The damage of each replica that was passed over.
    pub fn damaged(&self) -> Vec<String> {
        self.left.iter().flat_map(|left| left.remains.damaged()).cloned().collect()
    }

    /// Writes that may come back although nobody was told that they succeeded: the entries at the
    /// ends of the logs.
    pub fn uncertain(&self) -> u64 {
        self.shards.iter().filter_map(|found| Some(found.from?.1.uncertain)).sum()
    }

    /// Puts every shard into `environment`. `scratch` is an empty directory. Blocks.
    ///
    /// # Errors
    ///
    /// Those of engines and disk.
    pub fn fill(&self, environment: &dyn Environment, scratch: &Path) -> Result<()> {
        for RecoverableShard { shard, from } in &self.shards {
            let Some((position, _)) = from else { continue };
            let copy = scratch.join(format!("shard-{}", shard.0));
            self.left[*position].remains.copy(GroupId(shard.0), environment, &copy)?;
        }
        Ok(())
    }
}

/// Returns the node with the latest log of the group.
fn latest(left: &[SurvivingNode], id: GroupId) -> Result<Option<(usize, StoredReplica)>> {
    let mut latest: Option<(usize, StoredReplica)> = None;
    for (position, node) in left.iter().enumerate() {
        if let Some(found) = node.remains.find(id)?
            && latest.is_none_or(|(_, known)| found.is_better_than(&known))
        {
            latest = Some((position, found));
        }
    }
    Ok(latest)
}
