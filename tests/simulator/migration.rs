//! The server's part in the migration of an old cluster (`src/db/node/migration.rs`).

use std::sync::Arc;

use kvstore_db::node::Node;
use parking_lot::Mutex;

/// Stands in for the cluster version in a node's `identity.json`.
#[derive(Default)]
pub(super) struct DataDirectory {
    /// While the directory awaits the migration, a version of the cluster state that predates it.
    old_state: Mutex<Option<u64>>,
}

impl DataDirectory {
    pub(super) fn mark_as_old(&self, state_version: u64) {
        *self.old_state.lock() = Some(state_version);
    }

    pub(super) fn awaits_migration(&self) -> bool {
        self.old_state.lock().is_some()
    }

    /// Records the new cluster version once `node` has learned it, and lets the node open its shards.
    pub(super) async fn follow_migration(self: Arc<Self>, node: Arc<Node>) {
        let Some(old_state) = *self.old_state.lock() else { return };
        let meta = node.meta();
        loop {
            let known = meta.version();
            if known > old_state && meta.state().is_some_and(|state| state.has_version()) {
                break;
            }
            meta.changed(known).await;
        }

        *self.old_state.lock() = None;
        node.finish_migration();
    }
}
