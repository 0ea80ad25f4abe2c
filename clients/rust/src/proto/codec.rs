//! A prost codec for the public API, optimized for small messages.
//!
//! tonic's default codec allocates two 8 KiB buffers per call, and its decoder does several bounds
//! checks per varint. This codec starts with small buffers and decodes from a slice.

use std::marker::PhantomData;

use bytes::Buf;
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Initial buffer size. It is no smaller than 1 KiB because `BytesMut` does not remember an
/// original capacity below that, and would regrow the buffer from zero.
const BUFFER_BYTES: usize = 1 << 10;

/// Number of buffered bytes at which a stream flushes its messages. It is just under 32 KiB, so
/// that a batch of small messages fits in two 16 KiB HTTP/2 frames and the buffer does not have to
/// double again.
const SEND_BYTES: usize = 31 << 10;

/// A gRPC codec that encodes `T` and decodes `U` with small initial buffers.
pub struct PublicCodec<T, U>(PhantomData<(T, U)>);

/// Decodes `U` from a slice. Bytes fields are copied, so they do not keep the receive buffer alive.
pub struct SliceDecoder<U>(PhantomData<U>);

impl<T, U> Default for PublicCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for PublicCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = SliceDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, SEND_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        SliceDecoder(PhantomData)
    }
}

impl<U: Message + Default> Decoder for SliceDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // gRPC prescribes INTERNAL for a message that does not parse.
        decode_all(source).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, SEND_BYTES)
    }
}

/// Decodes and consumes all of `source`. tonic passes a contiguous buffer in practice, but does not
/// guarantee it.
fn decode_all<U: Message + Default>(source: &mut impl Buf) -> Result<U, DecodeError> {
    let bytes = source.remaining();
    let joined = (source.chunk().len() < bytes).then(|| source.copy_to_bytes(bytes));
    let message = U::decode(joined.as_deref().unwrap_or(source.chunk()));
    source.advance(source.remaining());
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::v1::{PutRequest, put_request};

    #[test]
    fn message_in_any_two_pieces_is_decoded_and_consumed() {
        let content = Some(put_request::Content::Raw(vec![0xff; 200].into()));
        let put = PutRequest { key: "ä".to_owned(), content, ..PutRequest::default() };
        let encoded = put.encode_to_vec();
        for cut in 0..=encoded.len() {
            let (head, tail) = encoded.split_at(cut);
            let mut source = head.chain(tail);
            assert_eq!(decode_all::<PutRequest>(&mut source).as_ref(), Ok(&put), "cut at {cut}");
            assert_eq!(source.remaining(), 0, "cut at {cut}");
        }
    }
}
