//! etcd mode, in which a cluster serves the etcd v3 API.
//!
//! The mode is fixed when the cluster is created. Such a cluster never splits its initial shard,
//! because etcd clients need one total order of all writes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ClusterState, JoiningNode, NodeName, Settings, TransitionError, refuse};
use crate::cluster::OLDEST_VERSION;

/// The part of the cluster state that exists only in etcd mode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EtcdMode {
    /// The URL of each member's etcd port, once the member has published it.
    pub(super) urls: BTreeMap<NodeName, String>,
    /// True if the replication factor follows the number of members (`etcd_members`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) automatic_factor: bool,
}

impl ClusterState {
    /// Returns the state of a new cluster in etcd mode. `shards` is the configured shard count,
    /// which is the id of the only shard.
    pub fn found_etcd(founders: Vec<JoiningNode>, shards: u32, settings: Settings) -> Self {
        let mut state = Self::found_whole(founders, shards, settings);
        state.version = state.version.max(OLDEST_VERSION);
        state.etcd = Some(EtcdMode::default());
        state.update_format();
        state
    }

    /// True if the cluster was created in etcd mode.
    pub const fn is_etcd_mode(&self) -> bool {
        self.etcd.is_some()
    }

    /// Returns the URL of a member's etcd port, once the member has published it.
    pub fn etcd_url(&self, name: &NodeName) -> Option<&str> {
        self.etcd.as_ref()?.urls.get(name).map(String::as_str)
    }

    /// Records the URL of a member's etcd port.
    ///
    /// # Errors
    ///
    /// Fails if the node does not exist, or the cluster is not in etcd mode.
    pub fn publish_etcd_url(&mut self, name: &NodeName, url: &str) -> Result<(), TransitionError> {
        self.node(name)?;
        let Some(etcd) = &mut self.etcd else { return refuse("the cluster is not in etcd mode") };
        etcd.urls.insert(name.clone(), url.to_owned());
        Ok(())
    }

    /// Rejects any request that concerns the split, if the cluster never splits.
    ///
    /// # Errors
    ///
    /// Fails in etcd mode.
    pub fn check_splittable(&self) -> Result<(), TransitionError> {
        if self.is_etcd_mode() {
            return refuse(
                "a cluster in etcd mode never splits, because etcd clients need one order of all writes; store sharded data in a second cluster",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{founded, newcomer};
    use super::*;
    use crate::cluster::{Release, SplitPreference, SplitRequest};

    fn five_nodes() -> ClusterState {
        let founders = ["n1", "n2", "n3", "n4", "n5"].map(newcomer).into();
        ClusterState::found_etcd(founders, 4, Settings::default())
    }

    #[test]
    fn cluster_in_etcd_mode_never_splits() {
        let mut state = five_nodes();
        let before = state.clone();
        let all = state.members.keys().cloned().collect();
        let own = SplitPreference::default();

        assert!(!state.has_outgrown_one_shard());
        assert!(!state.split_automatically(own, &all));
        let split = state.split_on_request(SplitRequest::default(), own, &all);
        assert!(split.is_err_and(|error| error.0.contains("etcd mode")));
        assert!(state.postpone_split(60).is_err_and(|error| error.0.contains("etcd mode")));
        assert_eq!(state, before);
    }

    #[test]
    fn etcd_mode_excludes_older_releases_from_the_start() {
        let silent = JoiningNode { program: None, ..newcomer("n1") };
        let mut state = ClusterState::found_etcd(vec![silent], 4, Settings::default());
        let old = JoiningNode { program: Some(Release::unknown()), ..newcomer("n2") };

        assert!(state.admit(old).is_err_and(|error| error.0.contains("version 7")));
        assert!(state.to_json().starts_with(br#"{"format":4,"#));
        assert_eq!(ClusterState::from_json(&state.to_json()), Ok(state));
    }

    #[test]
    fn etcd_url_is_kept_until_its_node_leaves() {
        let mut state = five_nodes();
        let has_no_replica =
            |name: &&NodeName| state.replica_on(state.unsplit_id(), name).is_none();
        let name = state.members.keys().find(has_no_replica).expect("three replicas").clone();
        state.publish_etcd_url(&name, "http://n5:2379").expect("a member");
        assert_eq!(state.etcd_url(&name), Some("http://n5:2379"));

        state.remove(&name).expect("four nodes remain");
        assert!(state.forget(&state.meta_replicas()));
        assert_eq!(state.etcd_url(&name), None);
        assert!(state.publish_etcd_url(&name, "http://n5:2379").is_err());
    }

    #[test]
    fn ordinary_state_does_not_mention_etcd_mode() {
        let mut state = founded(&["n1", "n2", "n3"]);
        assert!(state.publish_etcd_url(&"n1".into(), "http://n1:2379").is_err());
        assert!(!String::from_utf8_lossy(&state.to_json()).contains("etcd"));
    }
}
