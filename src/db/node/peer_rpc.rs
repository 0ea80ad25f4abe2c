//! Typed requests between nodes, which travel in `Request::Ask`.
//!
//! A request is its [`AskKind`] byte followed by a message, and a response is only a message. Released
//! kinds keep their encodings. New kinds use protobuf, so that their messages can grow.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Node;
use crate::raft::ask::AskKind;
use crate::raft::delivery::TRANSFER_MAX;

/// The wire format of a message.
pub(super) struct Encoding<T> {
    pub(super) encode: fn(&T) -> Vec<u8>,
    /// Returns `None` for a malformed message.
    pub(super) decode: fn(&[u8]) -> Option<T>,
}

impl Encoding<()> {
    pub(super) const EMPTY: Self =
        Self { encode: |()| Vec::new(), decode: |bytes| bytes.is_empty().then_some(()) };
}

impl<T: Serialize + DeserializeOwned> Encoding<T> {
    pub(super) const JSON: Self = Self {
        encode: |message| serde_json::to_vec(message).expect("a peer message is serializable"),
        decode: |bytes| serde_json::from_slice(bytes).ok(),
    };
}

impl<T: Message + Default> Encoding<T> {
    pub(super) const PROTOBUF: Self =
        Self { encode: T::encode_to_vec, decode: |bytes| T::decode(bytes).ok() };
}

/// An RPC with the request `Q` and the response `R`.
pub(super) struct PeerRpc<Q, R> {
    kind: AskKind,
    uses_control_lane: bool,
    request: Encoding<Q>,
    response: Encoding<R>,
}

impl<Q, R> PeerRpc<Q, R> {
    pub(super) const fn new(kind: AskKind, request: Encoding<Q>, response: Encoding<R>) -> Self {
        Self { kind, uses_control_lane: false, request, response }
    }

    /// Bypasses the backlog of client requests. Only for small responses that the peer has in memory.
    pub(super) const fn on_control_lane(self) -> Self {
        Self { uses_control_lane: true, ..self }
    }

    /// Sends `request` to `peer` once. An error says why there is no response.
    pub(super) async fn call(
        &self,
        node: &Node,
        peer: &NodeName,
        request: &Q,
        timeout: Duration,
    ) -> Result<R, String> {
        let route = node.meta.route();
        let payload = self.encode_request(request);
        let response = if self.uses_control_lane {
            route.ask_control(peer, payload, timeout).map_err(|it| it.message().to_owned())?.await
        } else {
            route.ask(peer, payload, timeout).map_err(|it| it.message().to_owned())?.await
        };

        let response = response.map_err(|failure| failure.to_string())?;
        (self.response.decode)(&response).ok_or_else(|| "malformed response".to_owned())
    }

    /// Like [`Self::call`], for large messages. `timeout` excludes their time in transit, because
    /// every retry on a narrow link would otherwise fail too.
    pub(super) async fn transfer(
        &self,
        node: &Node,
        peer: &NodeName,
        request: &Q,
        timeout: Duration,
    ) -> Result<R, String> {
        assert!(!self.uses_control_lane, "the control lane carries only small messages");

        let lane = node.meta.route().lane_to(peer).map_err(|it| it.message().to_owned())?;
        let call = pin!(self.call(node, peer, request, TRANSFER_MAX));
        lane.reply(call, timeout, |_| false).await.map_err(|failure| failure.to_string())?
    }

    /// Returns the encoded response of `handle`, or `None` if the request is malformed.
    pub(super) fn respond(&self, payload: &[u8], handle: impl FnOnce(Q) -> R) -> Option<Bytes> {
        Some(self.encode_response(&handle(self.decode_request(payload)?)))
    }

    pub(super) fn encode_request(&self, request: &Q) -> Bytes {
        [&[self.kind as u8], (self.request.encode)(request).as_slice()].concat().into()
    }

    pub(super) fn decode_request(&self, payload: &[u8]) -> Option<Q> {
        (self.request.decode)(payload.strip_prefix(&[self.kind as u8])?)
    }

    pub(super) fn encode_response(&self, response: &R) -> Bytes {
        (self.response.encode)(response).into()
    }
}

#[cfg(any(test, feature = "testing"))]
impl<Q: PartialEq + std::fmt::Debug, R: PartialEq + std::fmt::Debug> PeerRpc<Q, R> {
    /// Asserts that `data` round-trips if it is a request or a response. Returns false if it is neither.
    pub(super) fn check_round_trip(&self, data: &[u8]) -> bool {
        if let Some(request) = self.decode_request(data) {
            assert_eq!(self.decode_request(&self.encode_request(&request)), Some(request));
            return true;
        }

        let Some(response) = (self.response.decode)(data) else { return false };
        assert_eq!((self.response.decode)(&self.encode_response(&response)), Some(response));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_request_is_exactly_its_kind() {
        let rpc = PeerRpc::new(AskKind::SplitSpace, Encoding::EMPTY, Encoding::<u8>::JSON);

        assert_eq!(rpc.encode_request(&()), &[12][..]);
        assert_eq!(rpc.respond(&[12], |()| 7), Some("7".into()));
        assert_eq!(rpc.respond(&[12, 0], |()| 7), None);
    }
}
