//! The codec of public calls: prost, made cheap for small messages.
//!
//! tonic's own codec takes two buffers of 8 KiB for each call. Its decoder checks several bounds
//! for each number. This codec begins with small buffers, and decodes a slice.

use std::marker::PhantomData;

use bytes::Buf;
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// First size of a buffer. `BytesMut` remembers no smaller one, and would grow anew from nothing.
const BUFFER_BYTES: usize = 1 << 10;

/// Size from which a stream sends its messages. Small ones then fit two HTTP/2 frames, and the
/// buffer need not double once more.
const SEND_BYTES: usize = 31 << 10;

/// Encodes `T` and decodes `U`. See the [module](self).
pub(super) struct PublicCodec<T, U>(PhantomData<(T, U)>);

/// Decodes `U` from a slice. Fields of bytes are copies, so they keep no buffer alive.
pub(super) struct SliceDecoder<U>(PhantomData<U>);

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

/// Decodes and consumes all of `source`. tonic hands over one piece, but does not promise it.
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
