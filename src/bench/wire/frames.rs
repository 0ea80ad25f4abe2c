//! gRPC message framing: a flags byte (0 for uncompressed), a 4-byte big-endian length, and the
//! message.

use bytes::{BufMut as _, BytesMut};

use super::{InvalidResponse, Read};

/// The size of a frame header.
const FRAME_HEAD_BYTES: usize = 5;

/// The maximum accepted frame size, which no benchmark response should exceed.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// Writes the frame header for a message of size `bytes`.
pub(crate) fn write_frame_head(bytes: usize, out: &mut BytesMut) {
    out.reserve(FRAME_HEAD_BYTES + bytes);
    out.put_u8(0);
    out.put_u32(u32::try_from(bytes).expect("messages are bounded by the sizes of the arguments"));
}

/// Reassembles frames from arbitrarily split chunks of a stream.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// The beginning of a frame that is still incomplete.
    begun: BytesMut,
}

impl Frames {
    /// Passes every message that `chunk` completes to `each`, in order.
    pub(crate) fn feed(
        &mut self,
        chunk: &[u8],
        mut each: impl FnMut(&[u8]) -> Read<()>,
    ) -> Read<()> {
        if self.begun.is_empty() {
            let taken = take_frames(chunk, &mut each)?;
            if taken < chunk.len() {
                self.begun.extend_from_slice(&chunk[taken..]);
            }
            return Ok(());
        }
        self.begun.extend_from_slice(chunk);
        let taken = take_frames(&self.begun, &mut each)?;
        let _ = self.begun.split_to(taken);
        Ok(())
    }

    /// True if no incomplete frame is left.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.begun.is_empty()
    }
}

/// Passes each complete frame in `bytes` to `each`, and returns the number of bytes consumed.
fn take_frames(bytes: &[u8], each: &mut impl FnMut(&[u8]) -> Read<()>) -> Read<usize> {
    let mut taken = 0;
    while let Some((head, rest)) = bytes[taken..].split_first_chunk::<FRAME_HEAD_BYTES>() {
        let [flags, length @ ..] = *head;
        if flags != 0 {
            return Err(InvalidResponse(
                "the response is compressed, but compression was not requested",
            ));
        }
        let length = u32::from_be_bytes(length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(InvalidResponse("the response is larger than 64 MiB"));
        }
        let Some(message) = rest.get(..length) else { break };
        each(message)?;
        taken += FRAME_HEAD_BYTES + length;
    }
    Ok(taken)
}
