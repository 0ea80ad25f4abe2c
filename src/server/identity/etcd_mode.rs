//! Records etcd mode in a data directory's identity.
//!
//! The mode is written together with the cluster id, and never before. A node that was rejected
//! while it formed or joined a cluster can therefore simply be restarted with other settings.

use std::path::Path;

use kvstore_core::cluster::MembershipState;
use kvstore_storage::util::fs::FileSystem;

use super::{ClusterRole, DataDirectory, Identity, Record};
use crate::Error;

/// True if the identity in `directory` records etcd mode.
pub(crate) fn records_etcd_mode(fs: &dyn FileSystem, directory: &Path) -> bool {
    Record::inspect(fs, directory).is_some_and(|record| record.etcd)
}

impl DataDirectory {
    /// Persists that the node's cluster is in etcd mode.
    pub(crate) fn set_etcd_mode(&mut self, fs: &dyn FileSystem) -> Result<(), Error> {
        self.change(fs, self.identity.clone().with_etcd_mode(true))
    }

    /// Returns whether the node is in etcd mode, or `None` if it may still inherit the mode. Only
    /// an initial member cannot inherit it.
    pub(crate) fn known_etcd_mode(&self) -> Option<bool> {
        let is_etcd_mode = self.requires_etcd_mode || self.identity.is_etcd_mode;
        let is_initial_member = match &self.identity.place {
            ClusterRole::Standalone(_) | ClusterRole::Member(MembershipState::Forming(_)) => true,
            ClusterRole::Member(MembershipState::Joining) => false,
            ClusterRole::Member(MembershipState::Formed(formed)) => formed.revision == 0,
        };
        (is_etcd_mode || is_initial_member).then_some(is_etcd_mode)
    }
}

impl Identity {
    /// Records etcd mode if `is_etcd_mode` is set and the directory belongs to a cluster.
    pub(crate) fn with_etcd_mode(self, is_etcd_mode: bool) -> Self {
        if !is_etcd_mode || !self.has_cluster() {
            return self;
        }
        Self { is_etcd_mode, ..self }
    }

    /// Rejects etcd mode for the directory of an ordinary cluster.
    pub(super) fn check_etcd_mode(&self, directory: &Path, is_required: bool) -> Result<(), Error> {
        if is_required && self.has_cluster() && !self.is_etcd_mode {
            return Err(Error::Foreign(format!(
                "{} belongs to a cluster that was created without etcd mode, and the mode cannot change; remove --etcd and all kvstore.etcd settings, or create a new cluster in another kvstore.storage.data-dir",
                directory.display()
            )));
        }
        Ok(())
    }

    const fn has_cluster(&self) -> bool {
        matches!(
            self.place,
            ClusterRole::Standalone(_) | ClusterRole::Member(MembershipState::Formed(_))
        )
    }
}
