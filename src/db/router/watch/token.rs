//! Watch resume tokens. A token holds a watcher's cursors, so any node of the cluster can resume
//! the watch.
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | format, `1` to `3` |
//! | 1..17 | cluster id |
//! | 17..25 | fingerprint of the filter |
//! | varints | the shard map: first shard and shard count |
//! | varints | number of watched shards, then each one's next sequence number |
//! | 4 per shard | from format 2: the checksum of each position (`position.rs`), or 0 if unknown |
//! | rest | format 3 only, for each shard with changes that were delivered ahead of its position: its index among the watched shards, the number of changes, the distance of each from its predecessor or the position (varints), and the checksum of the last (4) |
//! | last 4 | CRC-32C of the preceding bytes |
//!
//! Clients see the token as base64url text. Nodes issue format 3 only if they need its last field, which
//! implies cluster version 8, and otherwise format 2. They still accept format 1.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_storage::util::coding::{Cursor, put_varint};
use smallvec::SmallVec;
use uuid::Uuid;

use super::cursor::DeliveredAhead;
use super::position::Position;
use crate::router::shard_map::ShardMap;

/// The first byte of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Plain = 1,
    WithChecksums = 2,
    WithAhead = 3,
}

/// Maximum token length. Longer input is rejected without decoding.
const TEXT_MAX: usize = 128 << 10;

/// A decoded resume token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) format: Format,
    pub(super) cluster: Uuid,
    pub(super) fingerprint: u64,
    /// The key group rule is not encoded, because it is fixed for a given cluster and shards.
    pub(super) slices: ShardMap,
    /// The position in each watched shard, in shard order.
    pub(super) positions: SmallVec<Position, 1>,
    /// The changes after the positions that were delivered already, by index in `positions`.
    pub(super) ahead: Vec<(usize, DeliveredAhead)>,
}

impl Token {
    pub(super) fn with_ahead(self, ahead: Vec<(usize, DeliveredAhead)>) -> Self {
        let format = if ahead.is_empty() { self.format } else { Format::WithAhead };
        Self { format, ahead, ..self }
    }

    pub(super) fn encode(&self) -> String {
        let mut bytes = Vec::with_capacity(40 + 8 * self.positions.len());
        bytes.push(self.format as u8);
        bytes.extend_from_slice(self.cluster.as_bytes());
        bytes.extend_from_slice(&self.fingerprint.to_le_bytes());
        put_varint(&mut bytes, self.slices.first.into());
        put_varint(&mut bytes, self.slices.count.into());

        put_varint(&mut bytes, self.positions.len() as u64);
        for position in &self.positions {
            put_varint(&mut bytes, position.next);
        }
        if self.format != Format::Plain {
            for position in &self.positions {
                bytes.extend(position.checksum.map_or(0, NonZeroU32::get).to_le_bytes());
            }
        }

        for (index, DeliveredAhead { numbers, checksum }) in &self.ahead {
            let mut previous = self.positions[*index].next;
            let numbers = numbers.range(previous..);
            put_varint(&mut bytes, *index as u64);
            put_varint(&mut bytes, numbers.clone().count() as u64);
            for &number in numbers {
                put_varint(&mut bytes, number - std::mem::replace(&mut previous, number));
            }
            bytes.extend(checksum.map_or(0, NonZeroU32::get).to_le_bytes());
        }

        let check = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&check.to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a token, and checks that it belongs to the filter `fingerprint`.
    ///
    /// # Errors
    ///
    /// INVALID_TOKEN, with the cause in the message.
    pub(super) fn decode(text: &str, fingerprint: u64) -> Result<Self> {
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

        let format = match body.first() {
            Some(1) => Format::Plain,
            Some(2) => Format::WithChecksums,
            Some(3) => Format::WithAhead,
            _ => return Err(invalid("has a version that this node does not support")),
        };
        let token = Self::read(format, &body[1..]).ok_or_else(|| invalid("is malformed"))?;
        if token.fingerprint != fingerprint {
            return Err(invalid("belongs to a watch of other keys"));
        }
        Ok(token)
    }

    fn read(format: Format, bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        let cluster = Uuid::from_slice(cursor.bytes(16)?).ok()?;
        let fingerprint = cursor.u64()?;
        let mut number = || u32::try_from(cursor.varint()?).ok();
        let slices = ShardMap::ungrouped(number()?, number()?);

        let mut positions = SmallVec::<Position, 1>::new();
        for _ in 0..cursor.varint()? {
            positions.push(Position { next: cursor.varint()?, checksum: None });
        }
        if format != Format::Plain {
            for position in &mut positions {
                position.checksum = NonZeroU32::new(cursor.u32()?);
            }
        }

        let mut ahead: Vec<(usize, DeliveredAhead)> = Vec::new();
        while format == Format::WithAhead && !cursor.is_empty() {
            let index = usize::try_from(cursor.varint()?).ok();
            let index = index.filter(|index| ahead.last().is_none_or(|(last, _)| last < index))?;
            let mut number = positions.get(index)?.next;

            let mut delivered = DeliveredAhead::default();
            for _ in 0..cursor.varint()? {
                number = number.checked_add(cursor.varint()?)?;
                delivered.numbers.insert(number);
            }
            delivered.checksum = NonZeroU32::new(cursor.u32()?);
            ahead.push((index, delivered));
        }

        cursor.is_empty().then_some(Self { format, cluster, fingerprint, slices, positions, ahead })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn token(format: Format, positions: &[(u64, u32)]) -> Token {
        let position =
            |&(next, checksum): &(u64, u32)| Position { next, checksum: NonZeroU32::new(checksum) };
        let positions = positions.iter().map(position).collect();
        let slices = ShardMap::ungrouped(0, 2);
        Token {
            format,
            cluster: Uuid::from_u128(7),
            fingerprint: 8,
            slices,
            positions,
            ahead: Vec::new(),
        }
    }

    fn sealed(body: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode([body, &crc32c::crc32c(body).to_le_bytes()].concat())
    }

    #[test]
    fn all_formats_keep_their_bytes() {
        let fields =
            [&7u128.to_be_bytes()[..], &8u64.to_le_bytes(), &[0, 2, 2, 1, 0xac, 2]].concat();
        let plain = sealed(&[&[1], &fields[..]].concat());
        assert_eq!(token(Format::Plain, &[(1, 0), (300, 9)]).encode(), plain);
        assert_eq!(Token::decode(&plain, 8).ok(), Some(token(Format::Plain, &[(1, 0), (300, 0)])));
        let checked = sealed(&[&[2], &fields[..], &[0, 0, 0, 0, 9, 0, 0, 0]].concat());
        assert_eq!(token(Format::WithChecksums, &[(1, 0), (300, 9)]).encode(), checked);

        let ahead = DeliveredAhead { numbers: [300, 305].into(), checksum: NonZeroU32::new(6) };
        let full = token(Format::WithChecksums, &[(1, 0), (300, 9)]).with_ahead(vec![(1, ahead)]);
        let with =
            |ahead: &[u8]| sealed(&[&[3], &fields[..], &[0, 0, 0, 0, 9, 0, 0, 0], ahead].concat());
        assert_eq!(full.encode(), with(&[1, 2, 0, 5, 6, 0, 0, 0]));
        assert_eq!(Token::decode(&full.encode(), 8).ok(), Some(full));
        assert!(
            Token::decode(&with(&[2, 2, 0, 5, 6, 0, 0, 0]), 8).is_err(),
            "there is no third shard"
        );
    }

    #[test]
    fn invalid_tokens_are_rejected_with_the_cause() {
        let text = token(Format::WithChecksums, &[(1, 0), (1 << 40, 5)]).encode();
        let why = |text: &str, fingerprint| {
            let error = Token::decode(text, fingerprint).expect_err("is rejected");
            assert_eq!(error.reason(), Reason::InvalidToken);
            error.message().to_owned()
        };
        assert!(why(&text, 9).contains("other keys"));
        assert!(why(&sealed(&[4]), 8).contains("version"));
        for wrong in ["x", "????", &text[1..], &text[..text.len() - 1]] {
            assert!(why(wrong, 8).contains("malformed"), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn tokens_round_trip_and_truncated_ones_are_rejected(
            positions in vec(any::<(u64, u32)>(), 0..20),
            cut in any::<prop::sample::Index>(),
        ) {
            let token = token(Format::WithChecksums, &positions);
            let bytes = URL_SAFE_NO_PAD.decode(token.encode()).expect("base64url");
            prop_assert_eq!(Token::decode(&token.encode(), 8).ok(), Some(token));
            let truncated = sealed(&bytes[..cut.index(bytes.len() - 4)]);
            prop_assert!(Token::decode(&truncated, 8).is_err());
        }
    }
}
