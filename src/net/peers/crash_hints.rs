//! The set of peers whose process appears to have exited.

use std::collections::BTreeSet;

use kvstore_core::cluster::NodeName;
use tokio::sync::watch;

/// The peers that closed all their connections, then refused a new one, and have not reconnected
/// since. Clones share the set.
///
/// A hint is never proof, because a firewall or a proxy can do the same in front of a running node.
/// Conversely, a machine that loses power or hangs causes no hint.
#[derive(Debug, Clone, Default)]
pub struct CrashHints {
    nodes: watch::Sender<BTreeSet<NodeName>>,
}

impl CrashHints {
    /// True if `node` appears to have crashed.
    pub fn contains(&self, node: &NodeName) -> bool {
        self.nodes.borrow().contains(node)
    }

    /// Subscribes to changes of the set. The channel closes when the last clone is dropped.
    pub fn subscribe(&self) -> watch::Receiver<BTreeSet<NodeName>> {
        self.nodes.subscribe()
    }

    /// Waits until `node` appears to have crashed.
    pub async fn reported(&self, node: &NodeName) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.subscribe().wait_for(|nodes| nodes.contains(node)).await;
    }

    /// Adds `node` to the set.
    pub fn report(&self, node: &NodeName) {
        self.nodes.send_if_modified(|nodes| nodes.insert(node.clone()));
    }

    /// Removes `node` from the set.
    pub fn withdraw(&self, node: &NodeName) {
        self.nodes.send_if_modified(|nodes| nodes.remove(node));
    }
}
