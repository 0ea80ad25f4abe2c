//! The peer RPC of consistency checks. A request or response is the byte [`KIND`] followed by a
//! protobuf message, and travels in a `Request::Ask`. Nodes send it only from cluster version 3 on.

use bytes::Bytes;
use prost::Message;

use crate::cluster::NodeName;
use crate::node::Node;
use crate::proto::raft::check_request::Action;
use crate::proto::raft::check_response::Outcome;
use crate::proto::raft::{CheckRequest, CheckResponse};
use crate::raft::ask::AskKind;
use crate::raft::types::GroupId;

/// First byte of requests and responses.
const KIND: u8 = AskKind::ConsistencyCheck as u8;

/// Time to wait for a response, in election timeouts.
const RESPONSE_TIMEOUTS: u32 = 2;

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
    ) -> Result<Outcome, String> {
        if node == self.name() {
            return Ok(self.handle_check(request));
        }
        let limit = self.settings.election_timeout * RESPONSE_TIMEOUTS;
        let call = self.meta.route().ask(node, encode(&request), limit);
        let response = call.map_err(|error| error.message().to_owned())?.await;
        let response = response.map_err(|failure| failure.to_string())?;
        let outcome = decode::<CheckResponse>(&response).and_then(|response| response.outcome);
        outcome.ok_or_else(|| "malformed response".to_owned())
    }

    /// Responds to an encoded request from another node. Does no I/O.
    pub(in crate::node) fn respond_to_check(&self, request: &[u8]) -> Bytes {
        let request = decode(request).unwrap_or_default();
        encode(&CheckResponse { outcome: Some(self.handle_check(request)) })
    }

    fn handle_check(&self, request: CheckRequest) -> Outcome {
        let CheckRequest { id, group, replica, action } = request;
        let group = GroupId(group);
        let outcome = match action {
            Some(Action::Prepare(_)) => self.prepare_check(id, group, replica),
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
        outcome.unwrap_or_else(Outcome::Error)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic_the_decoder(bytes: Vec<u8>) {
            let message = [&[KIND], bytes.as_slice()].concat();
            let _ = (decode::<CheckRequest>(&message), decode::<CheckResponse>(&message));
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
