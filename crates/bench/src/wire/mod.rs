//! The bytes of requests and answers: protobuf messages inside gRPC frames, written and read
//! without building messages.
//!
//! A generated client would cost more than the server that it measures. So requests are written
//! straight into the buffer that is sent. Of an answer, only the parts that prove it right are
//! read: the key and the value's length and mark of a Get, the version of a Put, the number and
//! beginning of a range. `protobuf.rs` has the form of messages, `frames.rs` that of frames.

mod frames;
mod protobuf;
#[cfg(test)]
mod tests;

use bytes::{BufMut as _, BytesMut};

pub(super) use self::frames::{Frames, write_frame_head};
use self::protobuf::{Content, field_bytes, fields, varint_bytes, write_head, write_number};

/// The prefix of every key.
pub(super) const KEY_PREFIX: &str = "bench";

/// Bytes at the beginning of a value that identify its key.
const MARK_BYTES: usize = 16;

/// Bytes of the text from which values are cut. It is long, so that compression finds little in it.
const NOISE_BYTES: usize = 64 << 10;

/// The request of one operation, or of one half of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BenchOp {
    Get { key: u64 },
    Put { key: u64, revision: u64, if_version: Option<u64> },
    Range { first: u64, limit: u32, least: u32 },
}

/// The target of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// The real operation.
    Product,
    /// The no-op that returns its input.
    Echo,
}

/// The reason why an answer is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InvalidResponse(pub(super) &'static str);

type Read<T> = Result<T, InvalidResponse>;

/// Writes requests and checks answers, for keys and values of fixed sizes.
#[derive(Debug)]
pub(super) struct Messages {
    key_bytes: usize,
    value_bytes: usize,
    noise: Box<[u8]>,
}

impl Messages {
    /// Creates messages. `key_bytes` must have room for the prefix and all numbers of keys.
    /// `value_bytes` is at least 1.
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

    /// Returns the largest number of keys whose text fits this size.
    pub(super) fn keys_max(key_bytes: usize) -> u64 {
        let digits = key_bytes.saturating_sub(KEY_PREFIX.len()).min(19);
        10_u64.saturating_pow(u32::try_from(digits).unwrap_or(u32::MAX)) * u64::from(digits > 0)
    }

    /// Returns the bytes of an echo: as many as a Get's answer or a Put's request.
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

    /// True if `text` is the text of that key.
    fn is_key(&self, key: u64, text: &[u8]) -> bool {
        if text.len() != self.key_bytes || !text.starts_with(KEY_PREFIX.as_bytes()) {
            return false;
        }
        let digits = &text[KEY_PREFIX.len()..];
        digits.iter().try_fold(0_u64, |number, &digit| {
            number.checked_mul(10)?.checked_add(u64::from(digit.wrapping_sub(b'0')))
        }) == Some(key)
    }

    /// Writes a value of exactly the configured size: a JSON string that begins with the key's
    /// mark, or one digit.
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

    /// Returns the bytes of the message of `ask`.
    fn ask_bytes(&self, ask: &BenchOp) -> usize {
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

    fn write_ask(&self, ask: &BenchOp, out: &mut BytesMut) {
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
                write_frame_head(self.ask_bytes(ask), out);
                self.write_ask(ask, out);
            }
            Target::Echo => {
                write_frame_head(field_bytes(self.payload_bytes()), out);
                self.write_payload(1, out);
            }
        }
    }

    /// Writes the frame of an operation of a stream.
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
                let bytes = self.ask_bytes(ask);
                write_frame_head(id_bytes + field_bytes(bytes), out);
                write_number(1, id, out);
                let operation = match ask {
                    BenchOp::Get { .. } => 2,
                    BenchOp::Put { .. } => 3,
                    BenchOp::Range { .. } => 7,
                };
                write_head(operation, bytes, out);
                self.write_ask(ask, out);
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

    /// Checks the message that answers a unary call. Returns the version in it, or 0 without one.
    pub(super) fn check(&self, target: Target, ask: &BenchOp, message: &[u8]) -> Read<u64> {
        if target == Target::Echo {
            return match fields(message).next() {
                Some(Ok((1, Content::Bytes(payload)))) => self.check_payload(payload),
                _ => Err(InvalidResponse("an echo without its payload")),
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

    /// Does the same as [`Self::check`] for the content of a stream's answer.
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
        if right { Ok(0) } else { Err(InvalidResponse("an echo of something else")) }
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
            (false, _, _) => Err(InvalidResponse("the answer has another key")),
            (_, false, _) => {
                Err(InvalidResponse("the value has another length or belongs to another key"))
            }
            (_, _, 0) => Err(InvalidResponse("the answer has no version")),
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

    /// Checks the JSON answer to a REST read: one item.
    pub(super) fn check_text(&self, key: u64, key_text: &str, value: &str) -> Read<()> {
        if !self.is_key(key, key_text.as_bytes()) {
            return Err(InvalidResponse("the answer has another key"));
        }
        if !self.is_value(key, value.as_bytes()) {
            return Err(InvalidResponse("the value has another length or belongs to another key"));
        }
        Ok(())
    }
}

/// The answer to an operation of a stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SessionResult<'a> {
    pub(super) id: u64,
    pub(super) body: SessionOutcome<'a>,
}

/// The outcome of an operation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SessionOutcome<'a> {
    /// The message of the operation's kind, still unchecked.
    Message(&'a [u8]),
    /// Code and text of a refusal.
    Status(i32, &'a [u8]),
}

/// Reads a message of a stream.
pub(super) fn read_answer(target: Target, message: &[u8]) -> Read<SessionResult<'_>> {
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
        .ok_or(InvalidResponse("an answer of a stream without result"))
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
        _ => Err(InvalidResponse("the answer has no version")),
    }
}

/// Checks the number of items of a range.
pub(super) fn check_count(count: u32, limit: u32, least: u32) -> Read<u64> {
    if count < least {
        return Err(InvalidResponse("a range leaves keys out"));
    }
    if count > limit {
        return Err(InvalidResponse("a range has more items than asked for"));
    }
    Ok(0)
}

/// Reads `count` of a BatchPutResponse.
pub(super) fn read_count(message: &[u8]) -> Read<u64> {
    match fields(message).next() {
        Some(Ok((1, Content::Number(count)))) => Ok(count),
        _ => Err(InvalidResponse("the answer to a batch has no count")),
    }
}

/// Writes one entry of a BatchPutRequest. Returns its size in bytes.
pub(super) fn write_entry(messages: &Messages, key: u64, out: &mut BytesMut) {
    let bytes = field_bytes(messages.key_bytes) + field_bytes(messages.value_bytes);
    write_head(1, bytes, out);
    write_head(1, messages.key_bytes, out);
    messages.write_key(key, out);
    write_head(2, messages.value_bytes, out);
    messages.write_value(key, 0, out);
}

/// Writes that each shard may store its part of a BatchPutRequest by itself.
pub(super) fn write_per_shard(out: &mut BytesMut) {
    out.extend_from_slice(&[4 << 3, 1]);
}

/// Returns sixteen hexadecimal digits of a key's number. The lowest come first, so that a few
/// digits distinguish keys.
fn mark(key: u64) -> [u8; MARK_BYTES] {
    std::array::from_fn(|digit| b"0123456789abcdef"[((key >> (4 * digit)) & 15) as usize])
}
