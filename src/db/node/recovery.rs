//! Disaster recovery: merges the surviving nodes' data into one node after a permanent loss of
//! quorum.
//!
//! The surviving nodes must be stopped, and their files are not modified. Each shard is copied from
//! the node with the most up-to-date replica (`raft/state/stored_replicas`). The result is the data
//! of a standalone node, like a restored backup. It becomes a cluster with a new id, so a lost node
//! that reappears can never vote in it.
//!
//! All shards come from one layout (`stored_layout`). They keep their group ids, because prepared
//! transactions refer to them.
//!
//! Used by `server/recover`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvstore_core::access::Document;
use kvstore_core::cluster::{ClusterState, NodeName, ShardGroups, ShardLayout};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::ShardId;
use kvstore_storage::engine::Environment;
use kvstore_storage::util::fs::FileSystem;

use super::held;
use super::meta::documents;
use super::stored_layout::{self, ReplicaProgress};
use crate::raft::state::{StoredReplica, StoredReplicas};
use crate::raft::types::GroupId;

/// The files of a surviving node.
pub struct SurvivingNode {
    node: NodeName,
    remains: StoredReplicas,
}

/// A shard, and the node with its most up-to-date replica.
struct RecoverableShard {
    shard: ShardId,
    /// The index of the node, and its replica; `None` if no node has a replica.
    from: Option<(usize, StoredReplica)>,
    progress: Option<ReplicaProgress>,
}

/// A recovery plan: the cluster's metadata, and the replica from which to copy each shard.
pub struct Recovery {
    left: Vec<SurvivingNode>,
    state: ClusterState,
    users: Option<Document>,
    groups: ShardGroups,
    shards: Vec<RecoverableShard>,
}

impl SurvivingNode {
    /// Locks the files of the surviving node `node`. `directory` is its data directory, and
    /// `engines` and `log` are the locations of its engines and its Raft log. Performs blocking
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if another process has the files open, the node was never a member, or a file is
    /// corrupt.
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

    /// Returns the last cluster state that the node has stored.
    ///
    /// # Errors
    ///
    /// As [`Recovery::plan`].
    pub fn cluster_state(self) -> Result<ClusterState> {
        metadata(&mut [self]).map(|(state, _)| state)
    }
}

impl Recovery {
    /// Inspects the nodes' replicas and chooses the replica from which to copy each shard. Performs
    /// blocking I/O.
    ///
    /// # Errors
    ///
    /// CORRUPTION for corrupt files. FAILED_PRECONDITION if no node has the cluster state.
    pub fn plan(left: Vec<SurvivingNode>) -> Result<Self> {
        Self::plan_with_layout(left, None)
    }

    /// The members of the cluster, according to the recovered cluster state.
    pub fn members(&self) -> impl Iterator<Item = &NodeName> {
        self.state.members.keys()
    }

    /// The surviving nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.left.iter().map(|left| &left.node)
    }

    /// The users of the cluster, if there are any.
    pub const fn users(&self) -> Option<&Document> {
        self.users.as_ref()
    }

    /// The number of shards that serve clients.
    pub fn count(&self) -> usize {
        self.shards.len()
    }

    /// The shards without a surviving replica.
    pub fn lost(&self) -> Vec<ShardId> {
        self.shards.iter().filter(|found| found.from.is_none()).map(|found| found.shard).collect()
    }

    /// Describes the corruption of each replica that was skipped.
    pub fn damaged(&self) -> Vec<String> {
        self.left.iter().flat_map(|left| left.remains.damaged()).cloned().collect()
    }

    /// The number of entries at the log tails that are not known to be committed. Recovery may
    /// apply these writes although they were never acknowledged.
    pub fn uncertain(&self) -> u64 {
        self.shards.iter().filter_map(|found| Some(found.from?.1.uncertain)).sum()
    }

    /// Copies every shard into `environment`. `scratch` must be an empty directory. Performs
    /// blocking I/O.
    ///
    /// # Errors
    ///
    /// Engine and I/O errors.
    pub fn fill(&self, environment: &dyn Environment, scratch: &Path) -> Result<()> {
        for RecoverableShard { shard, from, .. } in &self.shards {
            let Some((position, _)) = from else { continue };
            let copy = scratch.join(format!("shard-{}", shard.0));
            self.left[*position].remains.copy(GroupId(shard.0), environment, &copy)?;
        }
        Ok(())
    }

    /// Like [`Recovery::plan`]. `recorded` is the newest layout in the nodes' identity files.
    ///
    /// # Errors
    ///
    /// See [`Recovery::plan`].
    pub fn plan_with_layout(left: Vec<SurvivingNode>, recorded: Option<ShardGroups>) -> Result<Self>
    where
        Self: Sized,
    {
        let mut left = left;
        let (state, users) = metadata(&mut left)?;

        // An error matters only if the shard's layout is chosen.
        let mut inspected = BTreeMap::new();
        let groups = stored_layout::choose(&state, recorded, |shard| {
            let found = inspected.entry(shard).or_insert_with(|| inspect(&mut left, shard));
            found.as_ref().ok()?.progress
        });

        let chosen = |shard| inspected.remove(&shard).expect("the chosen layout was inspected");
        let shards = groups.ids().map(chosen).collect::<Result<_>>()?;
        Ok(Self { left, state, users, groups, shards })
    }

    /// The last known state of the old cluster.
    pub fn cluster_state(&self) -> &ClusterState {
        &self.state
    }

    /// The recovered shards.
    pub fn groups(&self) -> ShardGroups {
        self.groups
    }

    /// The recovered shards, unless the configured shard count implies them.
    pub fn custom_groups(&self) -> Option<ShardGroups> {
        let configured = ShardLayout::ungrouped(self.state.unsplit_id().0);
        let default = ShardGroups::of_generation(0, configured);
        Some(self.groups).filter(|groups| !groups.is_initial() && *groups != default)
    }

    /// Describes the effects of an interrupted resharding or restore on the recovered data.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let layout = self.groups.layout;
        if Some(self.groups) == self.state.previous_groups() {
            warnings.push(format!(
                "the last split had not reached these nodes completely, so the earlier {layout} will be recovered, without the writes since that split"
            ));
        } else if self.groups != self.state.current_groups() {
            warnings.push(format!(
                "a split had copied all data, so the new {layout} will be recovered"
            ));
        }

        for (position, found) in self.shards.iter().enumerate() {
            if found.progress.is_some_and(|progress| progress.lacks_rows(found.shard)) {
                warnings.push(format!(
                    "shard {position} may lack keys of any age, because a split or a restore was still filling its surviving replica; consider restoring a backup instead"
                ));
            }
        }
        warnings
    }

    /// True if the recovered cluster is in etcd mode.
    pub fn is_etcd_mode(&self) -> bool {
        self.state.is_etcd_mode()
    }
}

/// Returns the cluster state and the users from the most up-to-date replica of the meta group.
fn metadata(left: &mut [SurvivingNode]) -> Result<(ClusterState, Option<Document>)> {
    let meta = match latest(left, GroupId::META)? {
        Some((position, _)) => left[position].remains.take(GroupId::META)?,
        None => None,
    };
    if let (Some(state), users) = meta.map_or(Ok((None, None)), |meta| documents(&meta))? {
        return Ok((state, users));
    }

    if let Some(damage) = left.iter().flat_map(|left| left.remains.damaged()).next() {
        let message = format!("no node has an intact copy of the cluster state: {damage}");
        return Err(Error::new(Reason::Corruption, message));
    }
    let message =
        "none of these nodes has received the cluster state, so there is no data to recover";
    Err(Error::new(Reason::FailedPrecondition, message))
}

/// Finds the most up-to-date replica of `shard`, and reads its progress.
fn inspect(left: &mut [SurvivingNode], shard: ShardId) -> Result<RecoverableShard> {
    let from = latest(left, GroupId(shard.0))?;
    let engine = match from {
        Some((position, _)) => left[position].remains.replay(GroupId(shard.0))?,
        None => None,
    };
    let progress = engine.map(|engine| ReplicaProgress::read(engine)).transpose()?;
    Ok(RecoverableShard { shard, from, progress })
}

/// Returns the node with the most up-to-date log of the group.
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
