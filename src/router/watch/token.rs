//! Watch resume tokens. A token holds a watcher's cursors, so any node of the cluster can resume
//! the watch.
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | version, `1` |
//! | 1..17 | cluster id |
//! | 17..25 | fingerprint of the filter |
//! | varints | the shard map: first shard and shard count |
//! | varints | number of watched shards, then each one's next sequence number |
//! | last 4 | CRC-32C of the preceding bytes |
//!
//! Clients see the token as base64url text.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;

use crate::error::{Error, Reason, Result};
use crate::router::shard_map::ShardMap;
use crate::util::coding::{Cursor, put_varint};

const VERSION: u8 = 1;

/// Maximum token length. Longer input is rejected without decoding.
const TEXT_MAX: usize = 64 << 10;

/// A decoded resume token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) cluster: Uuid,
    pub(super) fingerprint: u64,
    pub(super) slices: ShardMap,
    /// The next sequence number of each watched shard, in shard order.
    pub(super) next: Vec<u64>,
}

impl Token {
    pub(super) fn encode(&self) -> String {
        let mut bytes = Vec::with_capacity(40 + 4 * self.next.len());
        bytes.push(VERSION);
        bytes.extend_from_slice(self.cluster.as_bytes());
        bytes.extend_from_slice(&self.fingerprint.to_le_bytes());
        put_varint(&mut bytes, self.slices.first.into());
        put_varint(&mut bytes, self.slices.count.into());
        put_varint(&mut bytes, self.next.len() as u64);
        for next in &self.next {
            put_varint(&mut bytes, *next);
        }
        let check = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&check.to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a token, and checks that it belongs to `cluster` and the filter `fingerprint`.
    ///
    /// # Errors
    ///
    /// INVALID_TOKEN, with the cause in the message.
    pub(super) fn decode(text: &str, cluster: Uuid, fingerprint: u64) -> Result<Self> {
        let invalid = |why: &str| {
            let message = format!("the token {why}; pass a token from an earlier watch unchanged");
            Error::new(Reason::InvalidToken, message)
        };
        let bytes = Some(text).filter(|text| text.len() <= TEXT_MAX);
        let bytes = bytes.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        let bytes = bytes.unwrap_or_default();
        let Some((body, _)) = bytes
            .split_last_chunk::<4>()
            .filter(|(body, check)| crc32c::crc32c(body) == u32::from_le_bytes(**check))
        else {
            return Err(invalid("is malformed"));
        };
        if body.first() != Some(&VERSION) {
            return Err(invalid("has a version that this node does not support"));
        }
        let token = Self::read(&body[1..]).ok_or_else(|| invalid("is malformed"))?;
        if token.cluster != cluster {
            return Err(invalid("belongs to another cluster"));
        }
        if token.fingerprint != fingerprint {
            return Err(invalid("belongs to a watch of other keys"));
        }
        Ok(token)
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        let cluster = Uuid::from_slice(cursor.bytes(16)?).ok()?;
        let fingerprint = cursor.u64()?;
        let mut number = || u32::try_from(cursor.varint()?).ok();
        let slices = ShardMap { first: number()?, count: number()? };
        let mut next = Vec::new();
        for _ in 0..cursor.varint()? {
            next.push(cursor.varint()?);
        }
        cursor.is_empty().then_some(Self { cluster, fingerprint, slices, next })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_tokens_are_rejected_with_the_cause() {
        let cluster = Uuid::from_u128(7);
        let slices = ShardMap { first: 0, count: 3 };
        let token = Token { cluster, fingerprint: 8, slices, next: vec![1, 300, 1 << 40] };
        let text = token.encode();
        assert_eq!(Token::decode(&text, cluster, 8).expect("its own"), token);
        let why = |text: &str, cluster, fingerprint| {
            let error = Token::decode(text, cluster, fingerprint).expect_err("is refused");
            assert_eq!(error.reason(), Reason::InvalidToken);
            error.message().to_owned()
        };
        assert!(why(&text, Uuid::nil(), 8).contains("another cluster"));
        assert!(why(&text, cluster, 9).contains("other keys"));
        let mut newer = URL_SAFE_NO_PAD.decode(&text).expect("own encoding");
        newer.truncate(newer.len() - 4);
        newer[0] = VERSION + 1;
        let check = crc32c::crc32c(&newer).to_le_bytes();
        newer.extend_from_slice(&check);
        assert!(why(&URL_SAFE_NO_PAD.encode(newer), cluster, 8).contains("version"));
        for wrong in ["x", "????", &text[1..], &text[..text.len() - 1]] {
            assert!(why(wrong, cluster, 8).contains("malformed"), "{wrong}");
        }
    }
}
