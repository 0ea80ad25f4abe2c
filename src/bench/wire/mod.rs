//! A hand-written codec for the benchmark's gRPC requests and responses, which avoids building
//! message structs.
//!
//! A generated client would use more CPU than the server being measured, so requests are
//! encoded directly into the send buffer. Responses are decoded only as far as needed to
//! validate them: the key and the value's length and marker for a Get, the version for a Put,
//! and the item count and first item for a range. `protobuf.rs` handles protobuf fields, and
//! `frames.rs` handles gRPC framing.

mod frames;
mod protobuf;
#[cfg(test)]
mod tests;

use bytes::{BufMut as _, BytesMut};

pub(super) use self::frames::{Frames, write_frame_head};
use self::protobuf::{Content, field_bytes, fields, varint_bytes, write_head, write_number};

/// The prefix of every key.
pub(super) const KEY_PREFIX: &str = "bench";

/// The length of the marker at the start of each value. The marker identifies the key that the
/// value belongs to.
const MARK_BYTES: usize = 16;

/// The size of the random text from which values are sliced. It is large so that values compress
/// poorly.
const NOISE_BYTES: usize = 64 << 10;

/// A single request: either a complete operation, or the read or the write of a read-modify-write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BenchOp {
    Get { key: u64 },
    Put { key: u64, revision: u64, if_version: Option<u64> },
    Range { first: u64, limit: u32, least: u32 },
}

/// The target of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The real key/value operation on the store.
    Product,
    /// The no-op echo endpoint, which returns its input.
    Echo,
}

/// The reason why a response failed validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InvalidResponse(pub(super) &'static str);

type Read<T> = Result<T, InvalidResponse>;

/// Encodes requests and validates responses, for keys and values of fixed sizes.
#[derive(Debug)]
pub(super) struct Messages {
    key_bytes: usize,
    value_bytes: usize,
    noise: Box<[u8]>,
}

impl Messages {
    /// Creates a codec. `key_bytes` must fit the prefix and the largest key number, and
    /// `value_bytes` must be at least 1.
    pub(super) fn new(key_bytes: usize, value_bytes: usize) -> Self {
        const ALPHABET: &[u8; 64] =
            b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let mut state = 0x9E37_79B9_7F4A_7C15_u64;
        let mut draw = || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            ALPHABET[(state >> 58) as usize]
        };
        Self { key_bytes, value_bytes, noise: (0..NOISE_BYTES).map(|_| draw()).collect() }
    }

    /// Returns how many distinct keys fit in `key_bytes`.
    pub(super) fn keys_max(key_bytes: usize) -> u64 {
        let digits = key_bytes.saturating_sub(KEY_PREFIX.len()).min(19);
        10_u64.saturating_pow(u32::try_from(digits).unwrap_or(u32::MAX)) * u64::from(digits > 0)
    }

    /// Returns the size of an echo payload, which matches the data in a Get response or a Put
    /// request.
    pub(super) fn payload_bytes(&self) -> usize {
        self.key_bytes + self.value_bytes
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    pub(super) fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Writes the text of a key: the prefix and its number with leading zeros.
    pub(super) fn write_key(&self, mut key: u64, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(KEY_PREFIX.as_bytes());
        out.put_bytes(b'0', self.key_bytes - KEY_PREFIX.len());
        for digit in out[start + KEY_PREFIX.len()..].iter_mut().rev() {
            if key == 0 {
                break;
            }
            *digit = b'0' + u8::try_from(key % 10).expect("a digit");
            key /= 10;
        }
    }

    /// True if `text` is the formatted key for key number `key`.
    fn is_key(&self, key: u64, text: &[u8]) -> bool {
        if text.len() != self.key_bytes || !text.starts_with(KEY_PREFIX.as_bytes()) {
            return false;
        }
        let digits = &text[KEY_PREFIX.len()..];
        digits.iter().try_fold(0_u64, |number, &digit| {
            number.checked_mul(10)?.checked_add(u64::from(digit.wrapping_sub(b'0')))
        }) == Some(key)
    }

    /// Writes a value of exactly the configured size: a JSON string that starts with the key's
    /// marker, or a single digit if the size is 1.
    pub(super) fn write_value(&self, key: u64, revision: u64, out: &mut BytesMut) {
        let Some(inside) = self.value_bytes.checked_sub(2) else {
            out.put_bytes(b'1', self.value_bytes);
            return;
        };
        out.put_u8(b'"');
        let mark = mark(key);
        let marked = inside.min(MARK_BYTES);
        out.put_slice(&mark[..marked]);
        let mut left = inside - marked;
        let mixed = key.wrapping_mul(31).wrapping_add(revision.wrapping_mul(8191));
        let mut from = usize::try_from(mixed % NOISE_BYTES as u64).expect("below 64 KiB");
        while left > 0 {
            let part = &self.noise[from..(from + left).min(NOISE_BYTES)];
            out.put_slice(part);
            left -= part.len();
            from = 0;
        }
        out.put_u8(b'"');
    }

    fn is_value(&self, key: u64, value: &[u8]) -> bool {
        let marked = self.value_bytes.saturating_sub(2).min(MARK_BYTES);
        value.len() == self.value_bytes
            && (marked == 0 || value.get(1..=marked) == Some(&mark(key)[..marked]))
    }

    /// Returns the encoded size of the request, in bytes.
    fn request_bytes(&self, ask: &BenchOp) -> usize {
        let key = field_bytes(self.key_bytes);
        match ask {
            BenchOp::Get { .. } => key,
            BenchOp::Put { if_version, .. } => {
                let condition = if_version.map_or(0, |version| 1 + varint_bytes(version));
                key + field_bytes(self.value_bytes) + condition
            }
            BenchOp::Range { limit, .. } => {
                key + field_bytes(KEY_PREFIX.len()) + 1 + varint_bytes(u64::from(*limit))
            }
        }
    }

    fn write_request(&self, ask: &BenchOp, out: &mut BytesMut) {
        match *ask {
            BenchOp::Get { key } => {
                write_head(1, self.key_bytes, out);
                self.write_key(key, out);
            }
            BenchOp::Put { key, revision, if_version } => {
                write_head(1, self.key_bytes, out);
                self.write_key(key, out);
                write_head(2, self.value_bytes, out);
                self.write_value(key, revision, out);
                if let Some(version) = if_version {
                    write_number(5, version, out);
                }
            }
            BenchOp::Range { first, limit, .. } => {
                write_head(1, self.key_bytes, out);
                self.write_key(first, out);
                write_head(3, KEY_PREFIX.len(), out);
                out.put_slice(KEY_PREFIX.as_bytes());
                write_number(4, u64::from(limit), out);
            }
        }
    }

    /// Writes the frame of a unary call.
    pub(super) fn write_call(&self, target: Target, ask: &BenchOp, out: &mut BytesMut) {
        match target {
            Target::Product => {
                write_frame_head(self.request_bytes(ask), out);
                self.write_request(ask, out);
            }
            Target::Echo => {
                write_frame_head(field_bytes(self.payload_bytes()), out);
                self.write_payload(1, out);
            }
        }
    }

    /// Writes the frame for an operation on a stream.
    pub(super) fn write_operation(
        &self,
        target: Target,
        id: u64,
        ask: &BenchOp,
        out: &mut BytesMut,
    ) {
        let id_bytes = 1 + varint_bytes(id);
        match target {
            Target::Product => {
                let bytes = self.request_bytes(ask);
                write_frame_head(id_bytes + field_bytes(bytes), out);
                write_number(1, id, out);
                let operation = match ask {
                    BenchOp::Get { .. } => 2,
                    BenchOp::Put { .. } => 3,
                    BenchOp::Range { .. } => 7,
                };
                write_head(operation, bytes, out);
                self.write_request(ask, out);
            }
            Target::Echo => {
                write_frame_head(id_bytes + field_bytes(self.payload_bytes()), out);
                write_number(1, id, out);
                self.write_payload(2, out);
            }
        }
    }

    fn write_payload(&self, field: u32, out: &mut BytesMut) {
        write_head(field, self.payload_bytes(), out);
        let mut left = self.payload_bytes();
        while left > 0 {
            let part = &self.noise[..left.min(NOISE_BYTES)];
            out.put_slice(part);
            left -= part.len();
        }
    }

    /// Validates the response to a unary call. Returns the version in the response, or 0 if it has
    /// none.
    pub(super) fn check(&self, target: Target, ask: &BenchOp, message: &[u8]) -> Read<u64> {
        if target == Target::Echo {
            return match fields(message).next() {
                Some(Ok((1, Content::Bytes(payload)))) => self.check_payload(payload),
                _ => Err(InvalidResponse("the echo response has no payload")),
            };
        }
        match *ask {
            BenchOp::Get { key } => self.check_item(key, message),
            BenchOp::Put { .. } => check_version(message),
            BenchOp::Range { first, limit, least } => {
                self.check_range(first, limit, least, message)
            }
        }
    }

    /// Like [`Self::check`], but validates a response from a session stream instead of a unary
    /// call.
    pub(super) fn check_operation(
        &self,
        target: Target,
        ask: &BenchOp,
        content: &[u8],
    ) -> Read<u64> {
        match target {
            Target::Product => self.check(target, ask, content),
            Target::Echo => self.check_payload(content),
        }
    }

    fn check_payload(&self, payload: &[u8]) -> Read<u64> {
        let right = payload.len() == self.payload_bytes() && payload.first() == self.noise.first();
        if right { Ok(0) } else { Err(InvalidResponse("the echo response has the wrong payload")) }
    }

    fn check_item(&self, key: u64, message: &[u8]) -> Read<u64> {
        let (mut key_is_right, mut value_is_right, mut version) = (false, false, 0);
        for field in fields(message) {
            match field? {
                (1, Content::Bytes(text)) => key_is_right = self.is_key(key, text),
                (2, Content::Bytes(value)) => value_is_right = self.is_value(key, value),
                (4, Content::Number(number)) => version = number,
                _ => {}
            }
        }
        match (key_is_right, value_is_right, version) {
            (false, _, _) => Err(InvalidResponse("the response has the wrong key")),
            (_, false, _) => {
                Err(InvalidResponse("the value has the wrong length or belongs to another key"))
            }
            (_, _, 0) => Err(InvalidResponse("the response has no version")),
            _ => Ok(version),
        }
    }

    fn check_range(&self, first: u64, limit: u32, least: u32, message: &[u8]) -> Read<u64> {
        let mut count = 0;
        for field in fields(message) {
            if let (1, Content::Bytes(item)) = field? {
                if count == 0 {
                    self.check_item(first, item)?;
                }
                count += 1;
            }
        }
        check_count(count, limit, least)
    }

    /// Validates the key and value of an item in a REST response.
    pub(super) fn check_text(&self, key: u64, key_text: &str, value: &str) -> Read<()> {
        if !self.is_key(key, key_text.as_bytes()) {
            return Err(InvalidResponse("the response has the wrong key"));
        }
        if !self.is_value(key, value.as_bytes()) {
            return Err(InvalidResponse(
                "the value has the wrong length or belongs to another key",
            ));
        }
        Ok(())
    }
}

/// The response to an operation on a stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SessionResult<'a> {
    pub(super) id: u64,
    pub(super) body: SessionOutcome<'a>,
}

/// The outcome of an operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SessionOutcome<'a> {
    /// The operation's response message, not yet validated.
    Message(&'a [u8]),
    /// An error's status code and message.
    Status(i32, &'a [u8]),
}

/// Decodes a response on a stream.
pub(super) fn read_response(target: Target, message: &[u8]) -> Read<SessionResult<'_>> {
    let (mut id, mut body) = (0, None);
    for field in fields(message) {
        match field? {
            (1, Content::Number(number)) => id = number,
            (8, Content::Bytes(status)) if target == Target::Product => {
                body = Some(read_status(status)?);
            }
            (2..=7, Content::Bytes(bytes)) => body = Some(SessionOutcome::Message(bytes)),
            _ => {}
        }
    }
    body.map(|body| SessionResult { id, body })
        .ok_or(InvalidResponse("a stream response has no result"))
}

fn read_status(message: &[u8]) -> Read<SessionOutcome<'_>> {
    let (mut code, mut text) = (0, &b""[..]);
    for field in fields(message) {
        match field? {
            (1, Content::Number(number)) => code = i32::try_from(number).unwrap_or(i32::MAX),
            (2, Content::Bytes(bytes)) => text = bytes,
            _ => {}
        }
    }
    Ok(SessionOutcome::Status(code, text))
}

fn check_version(message: &[u8]) -> Read<u64> {
    match fields(message).next() {
        Some(Ok((1, Content::Number(version)))) if version > 0 => Ok(version),
        _ => Err(InvalidResponse("the response has no version")),
    }
}

/// Checks that the number of items in a range response is within `least..=limit`.
pub(super) fn check_count(count: u32, limit: u32, least: u32) -> Read<u64> {
    if count < least {
        return Err(InvalidResponse("a range response is missing keys"));
    }
    if count > limit {
        return Err(InvalidResponse("a range response has more items than were requested"));
    }
    Ok(0)
}

/// Reads `count` of a BatchPutResponse.
pub(super) fn read_count(message: &[u8]) -> Read<u64> {
    match fields(message).next() {
        Some(Ok((1, Content::Number(count)))) => Ok(count),
        _ => Err(InvalidResponse("the batch response has no count")),
    }
}

/// Writes one entry of a `BatchPutRequest`.
pub(super) fn write_entry(messages: &Messages, key: u64, out: &mut BytesMut) {
    let bytes = field_bytes(messages.key_bytes) + field_bytes(messages.value_bytes);
    write_head(1, bytes, out);
    write_head(1, messages.key_bytes, out);
    messages.write_key(key, out);
    write_head(2, messages.value_bytes, out);
    messages.write_value(key, 0, out);
}

/// Writes the `BatchPutRequest` field that lets each shard apply its entries independently, instead
/// of atomically.
pub(super) fn write_per_shard(out: &mut BytesMut) {
    out.extend_from_slice(&[4 << 3, 1]);
}

/// Returns the marker that starts every value of this key: the key number as 16 hex digits. The
/// least significant digit comes first, so that markers still differ when a short value truncates
/// them.
fn mark(key: u64) -> [u8; MARK_BYTES] {
    std::array::from_fn(|digit| b"0123456789abcdef"[((key >> (4 * digit)) & 15) as usize])
}
