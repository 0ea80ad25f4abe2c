//! Changes that nodes and operators ask for: who is a member, and the settings.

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

    /// Admits a node, or updates the facts about a member.
    ///
    /// # Errors
    ///
    /// When another data directory has the node's name, which is not open ([`Self::renew`]), the
    /// node was removed while it waited for its name, its program does not speak the cluster's
    /// version, or the cluster is full.
    pub fn admit(&mut self, newcomer: JoiningNode) -> Result<(), TransitionError> {
        self.check_program(&newcomer)?;
        let known = self.members.get(&newcomer.name);
        if newcomer.returns && known.is_none() {
            return refuse(format!(
                "node {} was removed from this cluster while it waited to get its name back; to add it again, start it with kvstore.cluster.join",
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
        self.decide_version();
        self.place();
        Ok(())
    }

    /// Lets a node that drains, or was given up, hold shards again.
    ///
    /// # Errors
    ///
    /// When there is no such node, or it is leaving.
    pub fn restore(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving => {
                return refuse(format!(
                    "node {name} is being removed; wait until it has gone, and join it under a new name"
                ));
            }
            NodeLifecycle::Member => {}
            NodeLifecycle::Draining | NodeLifecycle::Lost => {
                self.set_life(name, NodeLifecycle::Member)
            }
        }
        Ok(())
    }

    /// Makes a node give its shards away.
    ///
    /// # Errors
    ///
    /// When there is no such node, or too few are left to hold the shards.
    pub fn drain(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Draining | NodeLifecycle::Leaving | NodeLifecycle::Lost => {}
            NodeLifecycle::Member => {
                self.check_spare(name, "drained")?;
                self.set_life(name, NodeLifecycle::Draining);
            }
        }
        Ok(())
    }

    /// Makes a node give its shards away and leave.
    ///
    /// # Errors
    ///
    /// When there is no such node, or too few are left to hold the shards.
    pub fn remove(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving => {}
            NodeLifecycle::Draining | NodeLifecycle::Lost => {
                self.set_life(name, NodeLifecycle::Leaving)
            }
            NodeLifecycle::Member => {
                self.check_spare(name, "removed")?;
                self.set_life(name, NodeLifecycle::Leaving);
            }
        }
        Ok(())
    }

    /// Gives up a node that was silent for too long.
    ///
    /// # Errors
    ///
    /// Those of [`Self::remove`].
    pub fn give_up(&mut self, name: &NodeName) -> Result<(), TransitionError> {
        match self.node(name)?.life {
            NodeLifecycle::Leaving | NodeLifecycle::Lost => {}
            NodeLifecycle::Draining => self.set_life(name, NodeLifecycle::Lost),
            NodeLifecycle::Member => {
                self.check_spare(name, "replaced")?;
                self.set_life(name, NodeLifecycle::Lost);
            }
        }
        Ok(())
    }

    /// Puts `by` in the place of `name`: at once when it is a member, otherwise when it joins.
    ///
    /// # Errors
    ///
    /// When there is no node `name`, or both names are equal.
    pub fn replace(&mut self, name: &NodeName, by: &NodeName) -> Result<(), TransitionError> {
        self.node(name)?;
        if name == by {
            return refuse(format!(
                "node {name} cannot take its own place; join the new one under a new name"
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
    /// When a value is out of range, or there are too few nodes for it.
    pub fn set(&mut self, settings: Settings) -> Result<(), TransitionError> {
        if !(1..=9).contains(&settings.replication_factor) {
            return refuse(format!(
                "replication factor {}: it is 1 to 9",
                settings.replication_factor
            ));
        }
        if !(1..=1_000).contains(&settings.moves_max) {
            return refuse(format!("moves {}: they are 1 to 1,000", settings.moves_max));
        }
        self.settings = settings;
        self.place();
        Ok(())
    }

    pub(super) fn set_life(&mut self, name: &NodeName, life: NodeLifecycle) {
        if let Some(node) = self.members.get_mut(name) {
            node.life = life;
        }
        self.place();
    }

    /// Refuses if a shard could not have all its replicas without `name`.
    fn check_spare(&self, name: &NodeName, what: &str) -> Result<(), TransitionError> {
        let rest: Vec<_> = self.usable().filter(|other| *other != name).collect();
        let wanted = self.settings.replication_factor as usize;
        if rest.len() >= wanted {
            return Ok(());
        }
        let rest = if rest.is_empty() { "none".to_owned() } else { list(rest) };
        refuse(format!(
            "node {name} cannot be {what}: every shard is to have {wanted} replicas, and the other nodes that hold shards are {rest}; add a node first, or lower the replication factor (kvstore cluster settings --replication-factor)"
        ))
    }
}
