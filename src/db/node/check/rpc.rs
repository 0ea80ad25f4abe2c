//! The peer RPC of consistency checks. A request or response is the byte [`KIND`] followed by a
//! protobuf message, and travels in a `Request::Ask`.

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_net::proto::raft::check_request::Action;
use kvstore_net::proto::raft::check_response::Outcome;
use kvstore_net::proto::raft::{self, CheckRequest, CheckResponse};
use prost::Message;

use super::Depth;
use crate::node::check::runs::Checker;
use crate::node::peer_rpc::{Encoding, PeerRpc};
use crate::raft::ask::AskKind;
use crate::raft::types::GroupId;
use crate::state_machine::indexes::audit::IndexFault;

const RPC: PeerRpc<CheckRequest, Reply> = PeerRpc::new(
    AskKind::ConsistencyCheck,
    Encoding::PROTOBUF,
    Encoding { encode: Reply::encode, decode: Reply::decode },
);

/// The first byte of a response, as of a request.
const KIND: u8 = AskKind::ConsistencyCheck as u8;

/// Time to wait for a response, in election timeouts.
const RESPONSE_TIMEOUTS: u32 = 2;

/// A replica's response.
#[derive(Debug, PartialEq)]
pub(super) struct Reply {
    pub(super) outcome: Outcome,
    /// The replica's faulty indexes. Empty unless the outcome is `Finished`.
    pub(super) index_faults: Vec<IndexFault>,
}

impl Reply {
    fn encode(&self) -> Vec<u8> {
        let message = |IndexFault { name, description }| raft::IndexFault { name, description };
        let index_faults = self.index_faults.iter().cloned().map(message).collect();
        let response = CheckResponse { outcome: Some(self.outcome.clone()), index_faults };
        [vec![KIND], response.encode_to_vec()].concat()
    }

    fn decode(message: &[u8]) -> Option<Self> {
        let CheckResponse { outcome, index_faults } =
            Message::decode(message.strip_prefix(&[KIND])?).ok()?;
        let fault = |raft::IndexFault { name, description }| IndexFault { name, description };
        Some(Self {
            outcome: outcome?,
            index_faults: index_faults.into_iter().map(fault).collect(),
        })
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, index_faults: Vec::new() }
    }
}

impl Checker {
    /// Sends `request` to `node`, which may be this node. An error says why there is no response.
    pub(super) async fn call_check(
        &self,
        node: &NodeName,
        request: CheckRequest,
    ) -> Result<Reply, String> {
        if node == self.host.name() {
            return Ok(self.handle_check(request));
        }
        let limit = self.host.settings.election_timeout * RESPONSE_TIMEOUTS;
        RPC.call(&self.host, node, &request, limit).await
    }

    /// Responds to an encoded request from another node. Does no I/O.
    pub(in crate::node) fn respond_to_check(&self, request: &[u8]) -> Option<Bytes> {
        RPC.respond(request, |request| self.handle_check(request))
    }

    fn handle_check(&self, request: CheckRequest) -> Reply {
        let CheckRequest { id, group, replica, action } = request;
        let group = GroupId(group);
        let outcome = match action {
            Some(Action::Prepare(true)) => self.prepare_check(id, group, replica, Depth::Full),
            Some(Action::Prepare(false)) => self.prepare_check(id, group, replica, Depth::HashOnly),
            Some(Action::Poll(_)) => self.poll_check(id),
            Some(Action::Release(_)) => {
                self.checks.worker.release(id);
                Ok(Outcome::Accepted(true))
            }
            Some(Action::Replace(reason)) => {
                self.corruption.condemn(group, replica, reason).map(|()| Outcome::Accepted(true))
            }
            Some(Action::ReportOffset(offset)) => {
                self.run_report(id, offset).map(|it| Outcome::Report(it.encode_to_vec().into()))
            }
            None => Err("malformed or unknown consistency check request".to_owned()),
        };

        match outcome.unwrap_or_else(Outcome::Error) {
            outcome @ Outcome::Finished(_) => {
                Reply { outcome, index_faults: self.checks.worker.index_faults(id) }
            }
            outcome => outcome.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::raft::CheckResult;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn index_faults_keep_their_released_encoding() {
        let reply = || Reply {
            outcome: Outcome::Finished(CheckResult::default()),
            index_faults: vec![IndexFault { name: "n".into(), description: "d".into() }],
        };
        // Field 4 is empty, and field 16 has two strings.
        let released = [KIND, 0x22, 0, 0x82, 1, 6, 0x0a, 1, b'n', 0x12, 1, b'd'];

        assert_eq!(reply().encode(), &released[..]);
        assert_eq!(Reply::decode(&released), Some(reply()));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_the_decoder(bytes: Vec<u8>) {
            let message = [&[KIND], bytes.as_slice()].concat();
            let _ = (RPC.decode_request(&message), Reply::decode(&message));
        }

        #[test]
        fn requests_round_trip(id: u64, group: u32, replica: u64, reason: String) {
            let action = Some(Action::Replace(reason));
            let request = CheckRequest { id, group, replica, action };
            let message = RPC.encode_request(&request);
            prop_assert_eq!(AskKind::of(&message), Some(AskKind::ConsistencyCheck));
            prop_assert_eq!(RPC.decode_request(&message), Some(request));
            let other_kind = [&[KIND - 1], &message[1..]].concat();
            prop_assert_eq!(RPC.decode_request(&other_kind), None);
        }
    }
}
