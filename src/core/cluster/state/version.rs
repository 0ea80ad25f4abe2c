//! The cluster version, which is raised once all nodes run a release that supports the new version.
//!
//! | event | cluster version |
//! |---|---|
//! | the cluster bootstraps | the newest that all initial members support, once each has reported its release |
//! | a quorum of the meta group starts this release with a version below 7 | 7 (`node/migration`) |
//! | a node that does not support the version tries to join | unchanged, and the join is rejected |
//! | all nodes support a newer version, and have been up for an hour | the newer version (`node/controller/reconcile`) |
//!
//! Until the cluster version is raised, any node can be rolled back to its previous release. Once
//! it is raised, the cluster rejects nodes that run the previous release. To keep rollback
//! possible, operators can disable the automatic raise
//! ([`Settings::upgrade_by_hand`](super::Settings)).

use super::{ClusterState, JoiningNode, TransitionError, refuse};
use crate::cluster::features::{OLDEST_VERSION, Release, VersionGate};
use crate::cluster::list;

/// The version of a new cluster until all initial members have reported their releases.
pub(super) const UNDECIDED: u32 = 0;

/// The version of clusters created by releases that stored no version.
pub(super) const fn first() -> u32 {
    1
}

impl VersionGate for ClusterState {
    fn active_version(&self) -> Option<u32> {
        self.has_version().then_some(self.version)
    }
}

impl ClusterState {
    /// True if the cluster has a version at which this release serves. False until the initial
    /// members have reported their releases, and until an older cluster is migrated.
    pub fn has_version(&self) -> bool {
        self.version >= OLDEST_VERSION
    }

    /// Raises the state of an older cluster to the oldest version at which this release serves.
    /// Idempotent. Unlike [`Self::upgrade`], it waits neither for an operator nor for members that
    /// are down, because no node of this release serves until then.
    ///
    /// A running split needs no conversion. The nodes have stopped its coordinator, so the next
    /// coordinator fences off its attempt, as after any restart.
    pub fn migrate(&mut self) {
        if self.has_version() {
            return;
        }

        self.version = OLDEST_VERSION;
        for member in self.members.values_mut() {
            member.program.get_or_insert_with(Release::unknown);
        }
    }

    /// True if a member last ran a release that does not support the cluster version, because it
    /// has been down since the migration.
    pub fn has_outdated_members(&self) -> bool {
        let mut releases = self.members.values().filter_map(|member| member.program.as_ref());
        releases.any(|release| release.newest < self.version)
    }

    /// Returns the newest version that all nodes support.
    pub fn next_version(&self) -> u32 {
        let programs = self.members.values().map(|node| node.program.clone().unwrap_or_default());
        let newest = programs.map(|program| program.newest).min();
        newest.unwrap_or(self.version).max(self.version)
    }

    /// Raises the cluster to the newest version that all nodes support, and returns that version.
    ///
    /// # Errors
    ///
    /// Fails if some nodes support a newer version, but outdated nodes prevent any upgrade.
    pub fn upgrade(&mut self) -> Result<u32, TransitionError> {
        let next = self.next_version();

        let newest =
            |node: &super::NodeRecord| node.program.as_ref().map_or(first(), |it| it.newest);
        if next == self.version && self.members.values().any(|node| newest(node) > next) {
            let old = self.members.iter().filter(|(_, node)| newest(node) <= next);
            return refuse(format!(
                "the cluster stays at version {next}, the newest that {} can run; upgrade the outdated nodes first",
                list(old.map(|(name, _)| name))
            ));
        }
        self.version = next;
        Ok(next)
    }

    /// True if the cluster is new and still waits for an initial member to report its release. A
    /// cluster that bootstraps with a custom layout or in etcd mode has the oldest version until
    /// then.
    pub(super) fn awaits_releases(&self) -> bool {
        let has_minimum = self.custom_layout().is_some() || self.is_etcd_mode();
        self.version == UNDECIDED || (has_minimum && !self.knows_all_releases())
    }

    fn knows_all_releases(&self) -> bool {
        self.members.values().all(|node| node.program.is_some())
    }

    /// Decides a new cluster's version once all initial members have reported their releases.
    pub(super) fn decide_version(&mut self) {
        if self.knows_all_releases() {
            self.version = self.next_version();
            self.initial_version = Some(self.version);
        }
    }

    /// Rejects a node whose release does not support the cluster version.
    pub(super) fn check_release(&self, newcomer: &JoiningNode) -> Result<(), TransitionError> {
        let program = newcomer.program.clone().unwrap_or_default();
        let version = self.version.max(OLDEST_VERSION);
        if program.speaks(version) {
            return Ok(());
        }
        refuse(format!(
            "the cluster has version {version}, but node {} supports versions {} to {}; start it with the same release as the other nodes",
            newcomer.name, program.oldest, program.newest
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::newcomer;
    use super::super::{Settings, Weight};
    use super::*;
    use crate::cluster::Capability;
    use crate::cluster::features::NEWEST;

    fn speaking(name: &str, newest: u32) -> JoiningNode {
        let program = Release { release: "0.9.0".to_owned(), oldest: 1, newest };
        JoiningNode { program: Some(program), ..newcomer(name) }
    }

    fn founded(founders: &[JoiningNode]) -> ClusterState {
        ClusterState::found(founders.to_vec(), 4, Settings::default())
    }

    #[test]
    fn new_cluster_gets_the_version_that_all_initial_members_support() {
        assert_eq!(founded(&[speaking("n1", 9)]).version, 9);
        let silent = |name| JoiningNode { program: None, ..newcomer(name) };
        let mut state = founded(&[speaking("n1", 9), silent("n2")]);
        assert_eq!(state.version, UNDECIDED);
        assert!(!state.has_capability(Capability::StrictKeepTtl) && !state.has_outdated_members());
        state.admit(speaking("n2", 6)).expect_err("the release is too old");
        state.admit(speaking("n2", 8)).expect("it is a founder");
        assert_eq!(state.version, 8);
        assert!(state.has_capability(Capability::StrictKeepTtl));
    }

    #[test]
    fn upgrade_keeps_the_initial_version() {
        let mut state = founded(&[speaking("n1", 7)]);
        state.admit(speaking("n1", 8)).expect("it supports both");
        assert_eq!(state.upgrade(), Ok(8));
        state.admit(speaking("n2", 8)).expect("it supports the version");
        assert_eq!(state.initial_version, Some(7));
    }

    #[test]
    fn migration_waits_for_no_member_and_no_operator() {
        let mut state = founded(&["n1", "n2", "n3"].map(|name| speaking(name, 4)));
        state.settings.upgrade_by_hand = true;
        state.admit(speaking("n1", 8)).expect("a node can register before the migration");
        assert_eq!(state.active_version(), None);

        state.migrate();
        assert_eq!(state.active_version(), Some(7));
        state.admit(speaking("n3", 4)).expect_err("the release is too old");
        for name in ["n2", "n3"] {
            assert!(state.has_outdated_members());
            assert!(state.upgrade().is_err_and(|why| why.0.contains(name)));
            state.admit(speaking(name, 8)).expect("it supports the version");
        }

        assert!(!state.has_outdated_members());
        assert_eq!((state.version, state.upgrade()), (7, Ok(8)));
        state.migrate();
        assert_eq!(state.version, 8);
    }

    #[test]
    fn upgrade_waits_for_the_last_outdated_node() {
        let mut state = founded(&["n1", "n2", "n3"].map(|name| speaking(name, 7)));
        assert_eq!(state.upgrade(), Ok(7), "there is nothing to do");
        for name in ["n1", "n2"] {
            state.admit(speaking(name, 8)).expect("it supports both");
            let Err(TransitionError(why)) = state.upgrade() else {
                panic!("n3 runs an old release")
            };
            assert!(why.contains("version 7, the newest that") && why.contains("n3"), "{why}");
        }
        // An operator rolls a node back to its old release, and upgrades it again.
        state.admit(speaking("n1", 7)).expect("the cluster has version 7 still");
        state.admit(speaking("n1", 8)).expect("it supports both");
        state.admit(speaking("n3", 8)).expect("it supports both");
        assert_eq!((state.version, state.next_version()), (7, 8));
        assert_eq!(state.upgrade(), Ok(8));
        for late in ["n3", "n4"] {
            let Err(TransitionError(why)) = state.admit(speaking(late, 7)) else {
                panic!("it is old")
            };
            assert!(why.starts_with("the cluster has version 8, but node"), "{why}");
        }
        assert_eq!(state.members.len(), 3);
    }

    #[test]
    fn state_from_an_older_release_has_version_1() {
        let state = founded(&[newcomer("n1")]);
        let mut json: serde_json::Value =
            serde_json::from_slice(&state.to_json()).expect("it is JSON");
        json.as_object_mut().expect("an object").remove("version");
        json["members"]["n1"].as_object_mut().expect("an object").remove("program");
        let mut old = ClusterState::from_json(json.to_string().as_bytes()).expect("a state");
        assert_eq!((old.version, old.next_version()), (1, 1));

        old.migrate();
        assert!(old.has_version() && old.has_outdated_members());
    }

    #[test]
    fn unknown_json_fields_survive_a_transition() {
        let mut state = founded(&["n1", "n2", "n3"].map(newcomer));
        let (reached, gone) = (state.members.keys().cloned().collect(), [].into());
        state.drain(&"n1".into()).expect_err("three replicas need three nodes");
        let mut json: serde_json::Value =
            serde_json::from_slice(&state.to_json()).expect("it is JSON");
        let places = ["", "/members/n2", "/shards/1", "/settings"];
        for place in places {
            json.pointer_mut(place).expect("it is there")["of-tomorrow"] = 7.into();
        }
        let mut state = ClusterState::from_json(json.to_string().as_bytes()).expect("a state");
        let four = JoiningNode { weight: Weight::USUAL, ..newcomer("n4") };
        state.admit(four).expect("there is room");
        state.plan(&reached, &gone);
        let json: serde_json::Value = serde_json::from_slice(&state.to_json()).expect("it is JSON");
        for place in places {
            assert_eq!(json.pointer(place).expect("it is there")["of-tomorrow"], 7, "{place}");
        }
    }

    #[test]
    fn configured_version_is_capped_at_the_newest_supported() {
        let newest = |asked| Release::this(asked).newest;
        assert_eq!([newest(None), newest(Some(7)), newest(Some(99))], [NEWEST, 7, NEWEST]);
    }
}
