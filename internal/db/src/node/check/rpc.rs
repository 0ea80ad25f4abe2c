//! The peer RPC of consistency checks. A request or response is the byte [`KIND`] followed by a
//! protobuf message, and travels in a `Request::Ask`. Nodes send it only from cluster version 3 on.

use bytes::Bytes;
use prost::Message;

use super::Depth;
use crate::cluster::NodeName;
use crate::node::Node;
use crate::proto::raft::check_request::Action;
use crate::proto::raft::check_response::Outcome;
use crate::proto::raft::{self, CheckRequest, CheckResponse};
use crate::raft::ask::AskKind;
use crate::raft::types::GroupId;
use crate::state_machine::indexes::audit::IndexFault;

/// First byte of requests and responses.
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
    fn encode(self) -> Bytes {
        let message = |IndexFault { name, description }| raft::IndexFault { name, description };
        let index_faults = self.index_faults.into_iter().map(message).collect();
        encode(&CheckResponse { outcome: Some(self.outcome), index_faults })
    }

    fn decode(message: &[u8]) -> Option<Self> {
        let CheckResponse { outcome, index_faults } = decode(message)?;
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

fn encode(message: &impl Message) -> Bytes {
    [&[KIND], message.encode_to_vec().as_slice()].concat().into()
}

fn decode<M: Message + Default>(message: &[u8]) -> Option<M> {
    M::decode(message.strip_prefix(&[KIND])?).ok()
}

impl Node {
    /// Sends `request` to `node`, which may be this node. An error says why there is no response.
    pub(super) async fn call_check(
        &self,
        node: &NodeName,
        request: CheckRequest,
    ) -> Result<Reply, String> {
        if node == self.name() {
            return Ok(self.handle_check(request));
        }
        let limit = self.settings.election_timeout * RESPONSE_TIMEOUTS;
        let call = self.meta.route().ask(node, encode(&request), limit);
        let response = call.map_err(|error| error.message().to_owned())?.await;
        let response = response.map_err(|failure| failure.to_string())?;
        Reply::decode(&response).ok_or_else(|| "malformed response".to_owned())
    }

    /// Responds to an encoded request from another node. Does no I/O.
    pub(in crate::node) fn respond_to_check(&self, request: &[u8]) -> Bytes {
        let request = decode(request).unwrap_or_default();
        self.handle_check(request).encode()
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
                self.condemn(group, replica, reason).map(|()| Outcome::Accepted(true))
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
    use proptest::prelude::*;

    use super::*;
    use crate::proto::raft::CheckResult;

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
            let _ = (decode::<CheckRequest>(&message), Reply::decode(&message));
        }

        #[test]
        fn requests_round_trip(id: u64, group: u32, replica: u64, reason: String) {
            let action = Some(Action::Replace(reason));
            let request = CheckRequest { id, group, replica, action };
            let message = encode(&request);
            prop_assert_eq!(AskKind::of(&message), Some(AskKind::ConsistencyCheck));
            prop_assert_eq!(decode(&message), Some(request));
            let other_kind = [&[KIND - 1], &message[1..]].concat();
            prop_assert_eq!(decode::<CheckRequest>(&other_kind), None);
        }
    }
}
