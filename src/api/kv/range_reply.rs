//! A `RangeResponse` whose items may already be encoded.

use bytes::{Buf, BufMut};
use kvstore_net::proto::v1::RangeResponse;
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};

/// Has the wire format of a [`RangeResponse`], because protobuf merges concatenated messages.
#[derive(Debug, Default)]
pub(crate) struct RangeReply {
    pub(super) response: RangeResponse,
    /// The encoded `items` field, unless `response` has the items.
    pub(super) encoded_items: Vec<u8>,
}

impl Message for RangeReply {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        // The items are last, so that the buffer grows only once.
        self.response.encode_raw(buffer);
        buffer.put_slice(&self.encoded_items);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.response.merge_field(tag, wire_type, buffer, context)
    }

    fn encoded_len(&self) -> usize {
        self.response.encoded_len() + self.encoded_items.len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}
