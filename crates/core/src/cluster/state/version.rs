//! The version of the cluster, which grows when all its nodes have a newer program.
//!
//! | moment | version |
//! |---|---|
//! | the cluster is founded | the newest that all founders speak, as soon as each has told |
//! | a node joins that does not speak it | it is refused, by the same write that would admit it |
//! | all nodes speak a newer one, and were up for an hour | that one (`node/controller/reconcile`) |
//!
//! Until the version grows, each node can go back to its program of before. Afterwards that program
//! is refused. So operators can have it grow at their word only
//! ([`Settings::upgrade_by_hand`](super::Settings)).

use super::{ClusterState, JoiningNode, TransitionError, refuse};
use crate::cluster::features::Feature;
use crate::cluster::list;

/// The version of a new cluster in which some founders have yet to tell what they speak.
pub(super) const UNDECIDED: u32 = 0;

/// The version of clusters that older programs have founded.
pub(super) const fn first() -> u32 {
    1
}

impl ClusterState {
    /// True if all nodes understand `feature`.
    pub fn allows(&self, feature: Feature) -> bool {
        self.version >= feature.since()
    }

    /// True once the founders of the cluster have told what they speak.
    pub fn has_version(&self) -> bool {
        self.version != UNDECIDED
    }

    /// The newest version that all nodes speak.
    pub fn next_version(&self) -> u32 {
        let programs = self.members.values().map(|node| node.program.clone().unwrap_or_default());
        let newest = programs.map(|program| program.newest).min();
        newest.unwrap_or(self.version).max(self.version)
    }

    /// Moves the cluster to the newest version that all nodes speak, and returns it.
    ///
    /// # Errors
    ///
    /// When some nodes have an older program than others, and no newer version is left without
    /// them.
    pub fn upgrade(&mut self) -> Result<u32, TransitionError> {
        let next = self.next_version();
        let newest =
            |node: &super::NodeRecord| node.program.as_ref().map_or(first(), |it| it.newest);
        if next == self.version && self.members.values().any(|node| newest(node) > next) {
            let old = self.members.iter().filter(|(_, node)| newest(node) == next);
            return refuse(format!(
                "the cluster stays at version {next}, the newest that {} can speak; upgrade that first",
                list(old.map(|(name, _)| name))
            ));
        }
        self.version = next;
        Ok(next)
    }

    /// Decides the version of a new cluster once all founders have told what they speak.
    pub(super) fn decide_version(&mut self) {
        if self.version == UNDECIDED && self.members.values().all(|node| node.program.is_some()) {
            self.version = self.next_version();
        }
    }

    /// Refuses a node whose program does not speak the cluster's version.
    pub(super) fn check_program(&self, newcomer: &JoiningNode) -> Result<(), TransitionError> {
        let program = newcomer.program.clone().unwrap_or_default();
        let version = self.version.max(first());
        if program.speaks(version) {
            return Ok(());
        }
        refuse(format!(
            "the cluster has version {version}, and the program of node {} speaks {} to {}; start it with the program of the other nodes",
            newcomer.name, program.oldest, program.newest
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::newcomer;
    use super::super::{Settings, Weight};
    use super::*;
    use crate::cluster::Release;
    use crate::cluster::features::NEWEST;

    fn speaking(name: &str, newest: u32) -> JoiningNode {
        let program = Release { release: "0.9.0".to_owned(), oldest: 1, newest };
        JoiningNode { program: Some(program), ..newcomer(name) }
    }

    fn founded(founders: &[JoiningNode]) -> ClusterState {
        ClusterState::found(founders.to_vec(), 4, Settings::default())
    }

    #[test]
    fn new_cluster_gets_the_version_that_all_founders_speak() {
        assert_eq!(founded(&[speaking("n1", 3)]).version, 3);
        let silent = |name| JoiningNode { program: None, ..newcomer(name) };
        let mut state = founded(&[speaking("n1", 3), silent("n2")]);
        assert_eq!(state.version, UNDECIDED);
        assert!(!state.allows(Feature::Transactions));
        state.admit(speaking("n2", 2)).expect("it is a founder");
        assert_eq!(state.version, 2);
        assert!(state.allows(Feature::Transactions));
    }

    #[test]
    fn upgrade_waits_for_the_last_old_program() {
        let mut state = founded(&["n1", "n2", "n3"].map(|name| speaking(name, 1)));
        assert_eq!(state.upgrade(), Ok(1), "there is nothing to do");
        for name in ["n1", "n2"] {
            state.admit(speaking(name, 2)).expect("it speaks both");
            let Err(TransitionError(why)) = state.upgrade() else {
                panic!("n3 has an old program")
            };
            assert!(why.contains("version 1, the newest that") && why.contains("n3"), "{why}");
        }
        // An operator takes a node back to its old program, and upgrades it again.
        state.admit(speaking("n1", 1)).expect("the cluster has version 1 still");
        state.admit(speaking("n1", 2)).expect("it speaks both");
        state.admit(speaking("n3", 2)).expect("it speaks both");
        assert_eq!((state.version, state.next_version()), (1, 2));
        assert_eq!(state.upgrade(), Ok(2));
        for late in ["n3", "n4"] {
            let Err(TransitionError(why)) = state.admit(speaking(late, 1)) else {
                panic!("it is old")
            };
            assert!(why.starts_with("the cluster has version 2, and the program of"), "{why}");
        }
        assert_eq!(state.members.len(), 3);
    }

    #[test]
    fn state_of_an_older_program_has_version_1() {
        let state = founded(&[newcomer("n1")]);
        let mut json: serde_json::Value =
            serde_json::from_slice(&state.to_json()).expect("it is JSON");
        json.as_object_mut().expect("an object").remove("version");
        json["members"]["n1"].as_object_mut().expect("an object").remove("program");
        let old = ClusterState::from_json(json.to_string().as_bytes()).expect("a state");
        assert_eq!((old.version, old.next_version()), (1, 1));
    }

    #[test]
    fn unknown_members_of_the_state_survive_a_change() {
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
    fn this_program_speaks_its_newest_version_at_most() {
        let newest = |asked| Release::this(asked).newest;
        assert_eq!([newest(None), newest(Some(1)), newest(Some(99))], [NEWEST, 1, NEWEST]);
    }
}
