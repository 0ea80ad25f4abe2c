//! Records whether the node is in etcd mode, and lists the members that serve the etcd API.
//!
//! The API exists before the node has joined its cluster, and a joining node may inherit the mode
//! from that cluster. The mode is therefore entered once, at any time, and never left.

use kvstore_config::EtcdSettings;
use kvstore_core::cluster::{Incarnation, NodeName, NodeRecord};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::types::RequestLimits;

use super::Api;

/// What changes when the API enters etcd mode.
pub(super) struct EtcdMode {
    settings: EtcdSettings,
    /// The limits with the mode's defaults.
    pub(super) limits: RequestLimits,
}

/// A member of a cluster in etcd mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EtcdMember {
    pub(crate) name: NodeName,
    pub(crate) incarnation: Incarnation,
    /// The gRPC address that the other nodes use, as `HOST:PORT`.
    pub(crate) peer_address: String,
    /// The URL of the etcd port, or `None` until the member has published it.
    pub(crate) client_url: Option<String>,
    /// False if the member has no replica, or its replica is still catching up.
    pub(crate) is_voter: bool,
}

impl Api {
    /// Enters etcd mode, in which `limits` apply. Must be called at most once.
    pub fn enter_etcd_mode(&self, settings: EtcdSettings, limits: RequestLimits) {
        let is_first = self.0.etcd_mode.set(EtcdMode { settings, limits }).is_ok();
        assert!(is_first, "the API is already in etcd mode");
    }

    /// True if this node knows that its cluster is in etcd mode.
    pub fn is_etcd_mode(&self) -> bool {
        self.0.etcd_mode.get().is_some()
    }

    /// Returns the settings of the etcd port, or `None` outside etcd mode.
    pub(crate) fn etcd_settings(&self) -> Option<&EtcdSettings> {
        self.0.etcd_mode.get().map(|mode| &mode.settings)
    }

    /// Returns the members in this node's copy of the cluster state, sorted by name.
    ///
    /// # Errors
    ///
    /// NOT_SERVING until the node has joined its cluster.
    pub(crate) fn etcd_members(&self) -> Result<Vec<EtcdMember>> {
        let not_a_member = || Error::new(Reason::NotServing, "this server has no cluster");
        let state = self.0.cluster.as_member().ok_or_else(not_a_member)?.state()?;

        let describe = |(name, node): (&NodeName, &NodeRecord)| EtcdMember {
            name: name.clone(),
            incarnation: node.incarnation,
            peer_address: node.address.clone(),
            client_url: state.etcd_url(name).map(str::to_owned),
            is_voter: state.is_etcd_voter(name),
        };
        Ok(state.members.iter().map(describe).collect())
    }
}
