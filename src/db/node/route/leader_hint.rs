//! Caches what other nodes have reported about a group's leader.
//!
//! The local replica learns of every new leader, so a hint from another node is valid only until
//! the local replica's view changes. A node without a replica has only hints: it tries the last
//! known leader, then the node that a rejection names. Without a hint, it tries the nodes that host
//! the group in round-robin order.

use std::time::Duration;

use tokio::time::Instant;

use crate::raft::types::NodeName;

/// The best guess at a group's leader.
#[derive(Debug, Default)]
pub(super) struct LeaderHint {
    /// The node that the local replica considered the leader when the leader hint arrived.
    believed: Option<NodeName>,
    /// The leader, according to other nodes.
    leader: Option<NodeName>,
    /// True if `leader` has served a request as the leader; false if another node only named it.
    has_led: bool,
    /// When `leader` last served a request or was named.
    confirmed: Option<Instant>,
    /// The round-robin position of the node to try when the leader is unknown.
    turn: usize,
}

impl LeaderHint {
    /// Returns the node to try next. `believed` is the leader according to the local replica, and
    /// `others` are the other nodes that host the group.
    pub(super) fn next_to_ask(
        &mut self,
        believed: Option<&NodeName>,
        others: &[NodeName],
    ) -> Option<NodeName> {
        let leader = self.leader(believed);
        leader.or_else(|| others.get(self.turn % others.len().max(1)).cloned())
    }

    /// Returns the leader, if known. `believed` is the leader according to the local replica.
    pub(super) fn leader(&mut self, believed: Option<&NodeName>) -> Option<NodeName> {
        if self.believed.as_ref() != believed {
            self.believed = believed.cloned();
            self.leader = None;
        }
        self.leader.as_ref().or(believed).cloned()
    }

    /// Records that `node` has served a request as the leader.
    pub(super) fn has_led(&mut self, node: &NodeName) {
        if self.leader.as_ref() != Some(node) {
            self.leader = Some(node.clone());
        }
        self.has_led = true;
        self.confirmed = Some(Instant::now());
    }

    /// Forgets an impaired leader that has not been confirmed for `age_max`. That node has probably
    /// transferred its leadership, and would be slow to name its successor.
    pub(super) fn expire(&mut self, age_max: Duration, is_impaired: impl Fn(&NodeName) -> bool) {
        if self.confirmed.is_some_and(|confirmed| confirmed.elapsed() >= age_max) {
            self.leader.take_if(|leader| is_impaired(leader));
        }
    }

    /// Records that `node` is not the leader or does not respond. `hint` is the leader that it
    /// named, if any.
    ///
    /// Returns true if the node in `hint` can be tried without a backoff. A backoff is needed if
    /// `node` itself came from a leader hint, because two nodes that each report the other as the
    /// leader would cause a busy loop.
    pub(super) fn not_leading(
        &mut self,
        node: &NodeName,
        hint: Option<NodeName>,
        others: &[NodeName],
    ) -> bool {
        let was_named = self.leader.as_ref() == Some(node) && !self.has_led;
        if hint.as_ref().is_some_and(|hint| hint != node) {
            if self.leader != hint {
                self.leader = hint;
                self.has_led = false;
            }
            self.confirmed = Some(Instant::now());
            return !was_named;
        }

        if self.leader.as_ref() == Some(node) {
            self.leader = None;
        }
        // Advance the round-robin position only once when several concurrent requests to the same
        // node fail.
        if others.get(self.turn % others.len().max(1)) == Some(node) {
            self.turn = self.turn.wrapping_add(1);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> NodeName {
        NodeName(name.to_owned())
    }

    #[test]
    fn nodes_are_tried_round_robin_without_a_hint() {
        let others = ["n1", "n2", "n3"].map(node);
        let mut leader_hint = LeaderHint::default();
        assert_eq!(leader_hint.next_to_ask(None, &[]), None);
        for expected in ["n1", "n2", "n3", "n1"] {
            let asked = leader_hint.next_to_ask(None, &others).expect("the group has other nodes");
            assert_eq!(asked, node(expected));
            for _ in 0..3 {
                leader_hint.not_leading(&asked, None, &others);
            }
        }
        leader_hint.has_led(&node("n2"));
        assert_eq!(leader_hint.next_to_ask(None, &others), Some(node("n2")), "it led last");
        leader_hint.not_leading(&node("n2"), Some(node("n4")), &others);
        assert_eq!(leader_hint.next_to_ask(None, &others), Some(node("n4")), "n2 named n4");
        leader_hint.not_leading(&node("n4"), Some(node("n4")), &others);
        let next = leader_hint.next_to_ask(None, &others).expect("the group has other nodes");
        assert!(others.contains(&next), "it names itself and does not lead");
    }

    #[test]
    fn follows_a_hint_at_once_unless_it_came_from_a_hinted_node() {
        let others = ["n1", "n2", "n3"].map(node);
        let mut leader_hint = LeaderHint::default();
        let named = |name| Some(node(name));
        assert!(leader_hint.not_leading(&node("n1"), named("n2"), &others), "n1 was a guess");
        assert!(
            leader_hint.not_leading(&node("n1"), named("n2"), &others),
            "asked at the same time"
        );
        assert!(
            !leader_hint.not_leading(&node("n2"), named("n1"), &others),
            "they name each other"
        );
        assert!(!leader_hint.not_leading(&node("n1"), named("n2"), &others), "still");
        leader_hint.has_led(&node("n2"));
        assert!(leader_hint.not_leading(&node("n2"), named("n3"), &others), "it has handed over");
        assert!(!leader_hint.not_leading(&node("n3"), None, &others), "nobody is named");
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_old_hint_for_a_degraded_node_expires() {
        let age_max = Duration::from_secs(1);
        let others = [node("n1")];
        let next = |hint: &mut LeaderHint, is_degraded| {
            hint.expire(age_max, |_| is_degraded);
            hint.next_to_ask(None, &others)
        };

        let mut hint = LeaderHint::default();
        hint.has_led(&node("n2"));
        assert_eq!(next(&mut hint, true), Some(node("n2")));

        tokio::time::advance(age_max).await;
        assert_eq!(next(&mut hint, false), Some(node("n2")));
        assert_eq!(next(&mut hint, true), Some(node("n1")));

        hint.not_leading(&node("n1"), Some(node("n2")), &others);
        assert_eq!(next(&mut hint, true), Some(node("n2")), "the degraded node still leads");
    }

    #[test]
    fn local_replica_overrides_older_hints() {
        let others = ["n1", "n2", "n3"].map(node);
        let mut leader_hint = LeaderHint::default();
        let (first, second) = (node("n1"), node("n2"));
        assert_eq!(leader_hint.next_to_ask(Some(&first), &others), Some(node("n1")));
        leader_hint.not_leading(&first, Some(node("n3")), &others);
        assert_eq!(leader_hint.next_to_ask(Some(&first), &others), Some(node("n3")));
        assert_eq!(leader_hint.next_to_ask(Some(&second), &others), Some(node("n2")));
        assert_eq!(leader_hint.next_to_ask(Some(&first), &others), Some(node("n1")));
    }
}
