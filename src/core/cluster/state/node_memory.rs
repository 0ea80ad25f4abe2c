//! The memory of small nodes, which leaders must respect even while those nodes are down.
//!
//! The records need no cluster version, because they affect only what a leader proposes, and older
//! releases preserve them as an unknown field.

use super::ClusterState;
use crate::cluster::NodeName;

impl ClusterState {
    /// Returns the memory of the smallest member, if any has less than the default.
    pub fn smallest_memory(&self) -> Option<usize> {
        let members = self.node_memory.iter().filter(|(node, _)| self.members.contains_key(*node));
        members.map(|(_, bytes)| *bytes).min()
    }

    /// True if `node` is a member whose recorded memory differs from `bytes`.
    pub fn lacks_memory_record(&self, node: &NodeName, bytes: Option<usize>) -> bool {
        self.members.contains_key(node) && self.node_memory.get(node).copied() != bytes
    }

    /// Records the memory of `node`. `None` means at least the default.
    pub fn record_memory(&mut self, node: &NodeName, bytes: Option<usize>) {
        match bytes.filter(|_| self.members.contains_key(node)) {
            Some(bytes) => self.node_memory.insert(node.clone(), bytes),
            None => self.node_memory.remove(node),
        };
    }
}
