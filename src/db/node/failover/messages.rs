//! The peer messages of fast failover.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::leader_placement::Fitness;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;
use crate::raft::types::{GroupId, LeaderId, ReplicaId};

/// Returns a voter's stance on ending each term.
pub(super) const POLL: PeerRpc<Vec<GroupTerm>, Vec<Stance>> =
    PeerRpc::new(AskKind::FailoverPoll, Encoding::JSON, Encoding::JSON).on_control_lane();

/// Requests that a leader waive its lease for each term.
pub(super) const WAIVE: PeerRpc<Vec<GroupTerm>, WaiverResponse> =
    PeerRpc::new(AskKind::LeaseWaiver, Encoding::JSON, Encoding::JSON).on_control_lane();

/// One leader's term in one group. Within a group, terms are ordered like leader ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct GroupTerm {
    group: u32,
    term: u64,
    leader: ReplicaId,
}

impl GroupTerm {
    pub(super) const fn new(group: GroupId, leader: LeaderId) -> Self {
        Self { group: group.0, term: leader.term, leader: leader.node_id }
    }

    pub(super) const fn group(self) -> GroupId {
        GroupId(self.group)
    }

    pub(super) const fn leader(self) -> LeaderId {
        LeaderId { term: self.term, node_id: self.leader }
    }
}

/// A voter's response to the proposal to end a term early.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Stance {
    Supports(Supporter),
    Abstains,
    /// An election has already begun, and a second candidate would disrupt it.
    HasNewerVote,
}

/// A voter that suspects its leader.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Supporter {
    pub(super) replica: ReplicaId,
    /// The term and index of the voter's last entry.
    pub(super) last_term: GroupTerm,
    pub(super) last_index: u64,
    pub(super) rank: Rank,
    /// True if the suspected leader has waived its lease.
    pub(super) has_waiver: bool,
    /// True if the voter would still reject an ordinary vote request.
    pub(super) withholds_vote: bool,
}

/// How well a voter is suited to lead; lower is better. Each voter reports its own rank, so that all
/// nodes compare the same values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Rank {
    pub(super) fitness: Fitness,
    pub(super) has_backlog: bool,
    /// The node's position in the shard's placement, which spreads the new leaders over the nodes.
    pub(super) position: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WaiverResponse {
    /// For each requested term, true if its lease is waived.
    pub(super) waived: Vec<bool>,
    /// The time since the responding node started.
    pub(super) uptime: Duration,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    #[test]
    fn messages_keep_their_wire_format() {
        fn assert_round_trip<T: Serialize + DeserializeOwned>(json: &str) {
            let message: T = serde_json::from_str(json).expect("a valid message");
            assert_eq!(serde_json::to_string(&message).expect("valid JSON"), json);
        }

        assert_round_trip::<WaiverResponse>(r#"{"waived":[true],"uptime":{"secs":1,"nanos":2}}"#);
        assert_round_trip::<Vec<Fitness>>(
            r#"["Fit","Cordoned","Slow",{"Partitioned":1},"Stalled","Unable"]"#,
        );
        assert_round_trip::<Vec<Stance>>(concat!(
            r#"["Abstains","HasNewerVote",{"Supports":{"replica":2,"#,
            r#""last_term":{"group":0,"term":3,"leader":1},"last_index":9,"#,
            r#""rank":{"fitness":"Fit","has_backlog":false,"position":1},"#,
            r#""has_waiver":true,"withholds_vote":true}}]"#,
        ));
    }

    #[test]
    fn truncated_request_is_rejected() {
        let request = [&[29], &br#"[{"group":0,"term":3,"leader":1}]"#[..]].concat();
        assert_eq!(POLL.decode_request(&request).map(|terms| terms.len()), Some(1));
        for end in 0..request.len() {
            assert_eq!(POLL.decode_request(&request[..end]), None);
        }
    }
}
