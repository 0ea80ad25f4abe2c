//! Decodes the messages between nodes, with a limit on the number of list elements.
//!
//! A limit on the encoded size does not bound the memory of a decoded message: an empty frame takes
//! 2 bytes on the wire and 72 bytes in memory. [`decode`] therefore counts a message's fields
//! before it allocates anything. It is used both for gRPC and for the direct peer connections that
//! bypass gRPC.

use std::marker::PhantomData;

use bytes::{Buf as _, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use super::raft;

/// A message of the peer protocol.
pub trait PeerMessage: Message + Default + 'static {
    /// Maximum number of fields, counting each list element as a field. The default is four times
    /// the length of the longest valid list of frames or cluster members.
    const FIELDS_MAX: usize = 4 << 10;

    /// The protobuf field number of an embedded message that contains a list. The fields of that
    /// message also count toward `FIELDS_MAX`.
    const NESTED_LIST: Option<u32> = None;
}

impl PeerMessage for raft::HandshakeRequest {
    /// Field 1 is the `hello` message, which lists the member names.
    const NESTED_LIST: Option<u32> = Some(1);
}

impl PeerMessage for raft::HandshakeResponse {
    /// Field 2 is the `welcome` message, which lists the cluster members.
    const NESTED_LIST: Option<u32> = Some(2);
}

impl PeerMessage for raft::SendFilesRequest {
    /// A transfer has up to 100,000 files.
    const FIELDS_MAX: usize = 128 << 10;
    /// Field 1 is the `list` message, which lists the files to transfer.
    const NESTED_LIST: Option<u32> = Some(1);
}

impl PeerMessage for raft::SendFilesResponse {}
impl PeerMessage for raft::ExchangeRequest {}
impl PeerMessage for raft::ExchangeResponse {}
impl PeerMessage for raft::Frame {}
impl PeerMessage for raft::JoinRequest {}
impl PeerMessage for raft::JoinResponse {}

/// Decodes a message. Returns `None` if it is malformed or has too many fields.
pub fn decode<M: PeerMessage>(encoded: Bytes) -> Option<M> {
    let mut fields_left = M::FIELDS_MAX;
    count_fields(&encoded, M::NESTED_LIST, &mut fields_left)?;
    M::decode(encoded).ok()
}

/// Counts the protobuf fields in a message, and subtracts the count from the remaining budget
/// `left`. If `nested` gives the field number of an embedded message, that message's fields count
/// too. Returns `None` if the budget is exceeded or the encoding is invalid.
fn count_fields(mut encoded: &[u8], nested: Option<u32>, left: &mut usize) -> Option<()> {
    while !encoded.is_empty() {
        *left = left.checked_sub(1)?;
        let (number, wire_type) = decode_key(&mut encoded).ok()?;
        if nested == Some(number) && wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut encoded).ok()?).ok()?;
            let (embedded, rest) = encoded.split_at_checked(length)?;
            count_fields(embedded, None, left)?;
            encoded = rest;
        } else {
            skip_field(wire_type, number, &mut encoded, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}

/// A gRPC codec that encodes `T`, and decodes `U` with [`decode`].
pub(crate) struct PeerCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for PeerCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: PeerMessage> Codec for PeerCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T, U: PeerMessage> Decoder for PeerCodec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // gRPC prescribes INTERNAL for a message that does not parse.
        decode(source.copy_to_bytes(source.remaining())).map(Some).ok_or_else(|| {
            let fields_max = U::FIELDS_MAX;
            Status::internal(format!(
                "the peer message is malformed or has more than {fields_max} fields"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::raft::{handshake_request, handshake_response, send_files_request};
    use super::*;

    fn is_accepted<M: PeerMessage + PartialEq>(message: M) -> bool {
        decode(message.encode_to_vec().into()) == Some(message)
    }

    fn list<T: Default + Clone>(count: usize) -> Vec<T> {
        vec![T::default(); count]
    }

    #[test]
    fn every_list_has_an_element_limit() {
        for (count, files, accepted) in [(1_024, 100_000, true), (5_000, 140_000, false)] {
            let hello = raft::Hello { members: list(count), ..Default::default() };
            let welcome = raft::Welcome { members: list(count), ..Default::default() };
            let files = raft::FileList { files: list(files), ..Default::default() };
            let results = [
                is_accepted(raft::ExchangeRequest { frames: list(count) }),
                is_accepted(raft::ExchangeResponse { frames: list(count) }),
                is_accepted(raft::JoinResponse { members: list(count), ..Default::default() }),
                is_accepted(raft::HandshakeRequest {
                    step: Some(handshake_request::Step::Hello(hello)),
                }),
                is_accepted(raft::HandshakeResponse {
                    step: Some(handshake_response::Step::Welcome(welcome)),
                }),
                is_accepted(raft::SendFilesRequest {
                    step: Some(send_files_request::Step::List(files)),
                }),
            ];
            assert_eq!(results, [accepted; 6], "{count} elements");
        }
    }
}
