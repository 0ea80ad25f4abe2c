//! Keeps nodes that disagree about etcd mode out of one cluster.

use super::{Claim, ClientHandshake, PeerIdentity, ServerHandshake};
use crate::peers::rejection::{PeerRejection, Reason};

impl ClientHandshake {
    /// Announces the local node's `etcd_mode`, unless the node is already a member.
    pub(crate) fn in_mode(mut self, etcd_mode: Option<bool>) -> Self {
        self.hello.requires_etcd_mode = etcd_mode == Some(true) && self.hello.cluster.is_empty();
        self
    }
}

impl ServerHandshake {
    /// Checks that an authenticated client can belong to the cluster of this node, whose mode is
    /// `etcd_mode`. A joining node that does not require the mode inherits it.
    pub(crate) fn check_etcd_mode(
        &self,
        who: &PeerIdentity,
        etcd_mode: Option<bool>,
    ) -> Result<(), PeerRejection> {
        let differ = |with, without| {
            let message = format!(
                "node {with} is configured for etcd mode, but node {without} is not; start either all initial members or none with --etcd (kvstore.etcd.enabled)"
            );
            Err(PeerRejection::new(Reason::MembersDiffer, message))
        };

        match (self.claim(), self.hello.requires_etcd_mode, etcd_mode) {
            (_, true, None) => {
                let message = format!("node {} has not received the cluster state yet", who.node);
                Err(PeerRejection::new(Reason::NotReady, message))
            }
            (Claim::Founder, true, Some(false)) => differ(&self.node, &who.node),
            (Claim::Founder, false, Some(true)) => differ(&who.node, &self.node),
            (Claim::Candidate, true, Some(false)) => {
                let message = format!(
                    "node {} is configured for etcd mode, but this cluster was created without it, and the mode cannot change; remove --etcd and all kvstore.etcd settings, or create a new cluster",
                    self.node
                );
                Err(PeerRejection::new(Reason::NotAdmitted, message))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::cluster::{Incarnation, MembershipState, NodeName};
    use uuid::Uuid;

    use super::*;
    use crate::peers::handshake::Secret;
    use crate::proto::raft::Hello;

    fn who(name: &str) -> PeerIdentity {
        PeerIdentity { node: name.into(), incarnation: Incarnation(Uuid::nil()), shards: 16 }
    }

    fn rejection(is_joining: bool, client: bool, server: Option<bool>) -> Option<Reason> {
        let forming = MembershipState::Forming(["n1", "n2"].map(NodeName::from).into());
        let target = NodeName::from("n1");
        let calling = if is_joining {
            ClientHandshake::new(&who("n2"), &MembershipState::Joining, None)
        } else {
            ClientHandshake::new(&who("n2"), &forming, Some(&target))
        };

        let hello = calling.in_mode(Some(client)).hello();
        let handshake = ServerHandshake::new(hello, false).expect("a valid hello");
        assert_eq!(handshake.hello.shards, 16);
        handshake.check_etcd_mode(&who("n1"), server).err().map(|rejection| rejection.reason)
    }

    #[test]
    fn initial_members_must_agree_on_etcd_mode() {
        for mode in [false, true] {
            assert_eq!(rejection(false, mode, Some(mode)), None);
            assert_eq!(rejection(false, mode, Some(!mode)), Some(Reason::MembersDiffer));
        }
    }

    fn joining(etcd_mode: bool) -> ClientHandshake {
        ClientHandshake::new(&who("n2"), &MembershipState::Joining, None).in_mode(Some(etcd_mode))
    }

    #[test]
    fn proof_covers_etcd_mode() {
        let secret = Secret::new("secret");
        for (sent, received) in [(false, false), (false, true), (true, false), (true, true)] {
            let client = joining(sent);
            let hello = Hello { shards: 16, requires_etcd_mode: received, ..client.hello() };
            let server = ServerHandshake::new(hello, false).expect("a valid hello");

            let proof = client.prove(&secret, &server.challenge()).expect("a valid challenge");
            assert_eq!(server.proves(&secret, &proof), sent == received);
        }
    }

    #[test]
    fn joining_node_inherits_etcd_mode_but_cannot_introduce_it() {
        assert_eq!(rejection(true, false, Some(true)), None);
        assert_eq!(rejection(true, true, Some(true)), None);
        assert_eq!(rejection(true, true, Some(false)), Some(Reason::NotAdmitted));
        assert_eq!(rejection(true, true, None), Some(Reason::NotReady));
    }
}
