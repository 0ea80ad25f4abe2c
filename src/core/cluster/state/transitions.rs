//! State transitions that nodes and operators request: membership changes and settings.

use super::{
    ClusterState, JoiningNode, NODES_MAX, NodeLifecycle, NodeName, NodeRecord, Settings,
    TransitionError, refuse,
};
use crate::cluster::list;

impl ClusterState {
    pub(super) fn node(&self, name: &NodeName) -> Result<&NodeRecord, TransitionError> {
        self.members.get(name).ok_or_else(|| {
            TransitionError(format!(
                "there is no node {name}; the members are {}",
                list(self.members.keys())
            ))
        })
    }

    /// Admits a new node, or updates the record of an existing member.
    ///
    /// # Errors
    ///
    /// Fails in four cases: a node with a different data directory has the same name, and the name
    /// has not been released for reuse ([`Self::renew`]); the node was removed while it waited to
    /// rejoin; the node's binary does not support the cluster version; or the cluster is full.
    pub fn admit(&mut self, newcomer: JoiningNode) -> Result<(), TransitionError> {
        self.check_release(&newcomer)?;
        let is_new_cluster = self.awaits_releases();
        let known = self.members.get(&newcomer.name);
        if newcomer.returns && known.is_none() {
            return refuse(format!(
                "node {} was removed from this cluster while it waited to rejoin; to add it again, start it with kvstore.cluster.join",
                newcomer.name
            ));
        }

        if known.is_some_and(|known| known.incarnation != newcomer.incarnation) {
            self.readmit(&newcomer)?;
        }
        if let Some(lost) = newcomer.lost_meta {
            self.renew_meta(&newcomer.name, lost)?;
        }

        if let Some(known) = self.members.get_mut(&newcomer.name) {
            known.address = newcomer.address;
            known.weight = newcomer.weight;
            known.zone = newcomer.zone;
            known.program = newcomer.program;
            if known.life == NodeLifecycle::Lost {
                known.life = NodeLifecycle::Member;
            }
        } else {
            if self.members.len() >= NODES_MAX {
                return refuse(format!("a cluster has at most {NODES_MAX} nodes"));
            }
            let replaced = self.replacements.remove(&newcomer.name);
            self.add(newcomer);
            self.revision += 1;
            if let Some(old) = replaced.and_then(|old| self.members.get_mut(&old)) {
                old.life = NodeLifecycle::Leaving;
            }
        }

        if is_new_cluster {
            self.decide_version();
        }
        self.update_placement();
        Ok(())
    }

    /// Lets a draining or lost node hold shards again.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist or is leaving.
    pub fn restore(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving => {
                return refuse(format!(
                    "node {name} is being removed; wait for the removal to finish, then join it under a new name"
                ));
            }
            NodeLifecycle::Member => {}
            NodeLifecycle::Draining | NodeLifecycle::Lost => {
                self.set_life(name, NodeLifecycle::Member);
            }
        }
        Ok(())
    }

    /// Starts moving all replicas off a node.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist, or too few nodes would remain for the replication factor.
    pub fn drain(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Draining | NodeLifecycle::Leaving | NodeLifecycle::Lost => {}
            NodeLifecycle::Member => {
                self.check_spare(name, "drained", self.nodes_needed_after_removal())?;
                self.set_life(name, NodeLifecycle::Draining);
            }
        }
        Ok(())
    }

    /// Starts moving all replicas off a node, which is removed afterwards.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist, or too few nodes would remain for the replication factor.
    pub fn remove(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving => {}
            NodeLifecycle::Draining => self.set_life(name, NodeLifecycle::Leaving),
            NodeLifecycle::Lost => {
                self.release_log_holder(name);
                self.set_life(name, NodeLifecycle::Leaving);
            }
            NodeLifecycle::Member => {
                self.check_spare(name, "removed", self.nodes_needed_after_removal())?;
                self.set_life(name, NodeLifecycle::Leaving);
            }
        }
        Ok(())
    }

    /// Marks a node as lost after it has been unreachable for too long.
    ///
    /// # Errors
    ///
    /// Same as [`Self::remove`]. Also fails if the node is cordoned.
    pub fn give_up(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving | NodeLifecycle::Lost => {}
            _ if self.is_cordoned(name) => return refuse(format!("node {name} is cordoned")),
            NodeLifecycle::Draining => self.set_life(name, NodeLifecycle::Lost),
            NodeLifecycle::Member => {
                self.check_spare(name, "replaced", self.nodes_needed_after_loss())?;
                self.set_life(name, NodeLifecycle::Lost);
            }
        }
        Ok(())
    }

    /// Replaces the node `name` with the node given in `by`. The replacement starts immediately if
    /// the new node is already a member, and otherwise when the new node joins.
    ///
    /// # Errors
    ///
    /// Fails if the node `name` does not exist, or the names are equal.
    pub fn replace(&mut self, name: &NodeName, by: &NodeName) -> Result<(), TransitionError> {
        self.node(name)?;
        if name == by {
            return refuse(format!(
                "node {name} cannot replace itself; join the replacement under a new name"
            ));
        }
        if self.members.contains_key(by) {
            return self.remove(name);
        }
        self.replacements.retain(|_, old| old != name);
        self.replacements.insert(by.clone(), name.clone());
        Ok(())
    }

    /// Changes settings.
    ///
    /// # Errors
    ///
    /// Fails if a setting is out of range.
    pub fn set(&mut self, settings: Settings) -> Result<(), TransitionError> {
        if !(1..=9).contains(&settings.replication_factor) {
            return refuse(format!(
                "the replication factor is {}; it must be 1 to 9",
                settings.replication_factor
            ));
        }
        if !(1..=1_000).contains(&settings.moves_max) {
            return refuse(format!(
                "the limit on concurrent replica moves is {}; it must be 1 to 1,000",
                settings.moves_max
            ));
        }

        if settings.replication_factor != self.settings.replication_factor {
            self.set_automatic_factor(false);
        }
        self.settings = settings;
        self.update_placement();
        Ok(())
    }

    pub(super) fn set_life(&mut self, name: &NodeName, life: NodeLifecycle) {
        if let Some(node) = self.members.get_mut(name) {
            node.life = life;
        }
        self.update_placement();
    }

    /// Fails if removing the node `name` would leave fewer than `wanted` nodes that can hold shards.
    fn check_spare(
        &self,
        name: &NodeName,
        what: &str,
        wanted: usize,
    ) -> Result<(), TransitionError> {
        let rest: Vec<_> = self.usable().filter(|other| *other != name).collect();
        if rest.len() >= wanted {
            return Ok(());
        }
        let rest = if rest.is_empty() { "none".to_owned() } else { list(rest) };
        refuse(format!(
            "node {name} cannot be {what}: every shard needs {wanted} replicas, but the other nodes that can hold shards are {rest}; add a node first, or lower the replication factor (kvstore cluster settings --replication-factor)"
        ))
    }
}
