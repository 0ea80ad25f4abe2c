//! Internal keys, which distinguish and order the versions of a user key.
//!
//! Each memtable or table entry is one write to one key. As in LevelDB, entries are sorted by user
//! key and then newest first, which is ascending [`Ordinal`] order.
//!
//! | internal key | bytes | |
//! |---|---|---|
//! | user key | * | unmodified |
//! | ordinal | 8 | `!(seqno * 256 + kind)`, big-endian when encoded |
//!
//! Internal keys must be compared part by part, because a bytewise comparison would compare the
//! ordinal of a short key with the tail of a longer key. Seqnos are 56 bits wide, and each
//! operation of a batch has its own. Entries with seqno zero are visible to every view.
//!
//! A read or write hashes the user key once, and filters and blocks share that [`KeyHash`].

use xxhash_rust::xxh3::xxh3_64;

use crate::engine::Seqno;
use crate::util::time::Timestamp;

/// The largest sequence number: 56 bits.
pub(crate) const SEQNO_MAX: Seqno = Seqno((1 << 56) - 1);

/// The kind of a write. The discriminants are part of the on-disk formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub(crate) enum Kind {
    /// A value that does not expire.
    Put = 1,
    /// A value with an expiry time.
    PutTtl = 2,
    /// A tombstone.
    Delete = 3,
    /// A range tombstone. Never stored among a table's entries, because range deletions have their
    /// own block.
    RangeDelete = 4,
}

impl Kind {
    /// Decodes a kind from its discriminant.
    pub(crate) const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Put),
            2 => Some(Self::PutTtl),
            3 => Some(Self::Delete),
            4 => Some(Self::RangeDelete),
            _ => None,
        }
    }
}

/// Orders the entries of one user key: newest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ordinal(u64);

impl Ordinal {
    /// Sorts before every version of a user key. Equal to [`Self::seek`] at the largest seqno.
    pub(crate) const FIRST: Self = Self(0);

    /// Packs a write's seqno and kind into a value that sorts newer writes first.
    pub(crate) const fn new(seqno: Seqno, kind: Kind) -> Self {
        assert!(seqno.0 <= SEQNO_MAX.0, "a sequence number has 56 bits");
        Self::from_packed(seqno.0 << 8 | kind as u64)
    }

    /// Returns the seek target for a read at `seqno`. It sorts after all entries that are too new
    /// for the read, and before the newest visible entry.
    pub(crate) const fn seek(seqno: Seqno) -> Self {
        Self::from_packed(seqno.0 << 8 | 0xff)
    }

    /// Creates an ordinal from a seqno and kind that are packed as `seqno << 8 | kind`.
    pub(crate) const fn from_packed(packed: u64) -> Self {
        Self(!packed)
    }

    /// Returns the seqno and kind, packed as `seqno << 8 | kind`.
    pub(crate) const fn packed(self) -> u64 {
        !self.0
    }

    /// Creates an ordinal from its raw sort value.
    pub(crate) const fn from_u64(value: u64) -> Self {
        Self(value)
    }

    /// Returns the raw sort value.
    pub(crate) const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the sequence number of the write.
    pub(crate) const fn seqno(self) -> Seqno {
        Seqno(self.packed() >> 8)
    }

    /// Returns the kind of the write, or `None` for a seek target, which belongs to no write.
    pub(crate) const fn kind(self) -> Option<Kind> {
        Kind::from_byte(self.packed().to_le_bytes()[0])
    }
}

/// Returns the length of the common prefix of `a` and `b`.
pub(crate) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let shared = 8 * words.take_while(|(a, b)| a == b).count();
    shared + a[shared..].iter().zip(&b[shared..]).take_while(|(a, b)| a == b).count()
}

/// The hash of a user key. Filters and blocks use different bits of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct KeyHash(pub(crate) u64);

impl KeyHash {
    /// Hashes `key`.
    pub(crate) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }
}

/// One write to one key, borrowed from a memtable or block.
///
/// * `expires_at` is set if and only if the kind is [`Kind::PutTtl`].
/// * The value of a [`Kind::Delete`] is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InternalEntry<'a> {
    /// The user's key.
    pub(crate) key: &'a [u8],
    /// The sequence number of the write.
    pub(crate) seqno: Seqno,
    /// The kind of the write.
    pub(crate) kind: Kind,
    /// When the value expires.
    pub(crate) expires_at: Option<Timestamp>,
    /// The value.
    pub(crate) value: &'a [u8],
}

impl<'a> InternalEntry<'a> {
    /// Creates an entry for a put.
    pub(crate) const fn put(
        key: &'a [u8],
        seqno: Seqno,
        value: &'a [u8],
        expires_at: Option<Timestamp>,
    ) -> Self {
        let kind = if expires_at.is_some() { Kind::PutTtl } else { Kind::Put };
        Self { key, seqno, kind, expires_at, value }
    }

    /// Creates a tombstone.
    pub(crate) const fn delete(key: &'a [u8], seqno: Seqno) -> Self {
        Self { key, seqno, kind: Kind::Delete, expires_at: None, value: &[] }
    }

    /// Returns the entry's sort position among the versions of its key.
    pub(crate) const fn ordinal(&self) -> Ordinal {
        Ordinal::new(self.seqno, self.kind)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_are_ordered_by_key_then_newest_first() {
        let ordered = [
            (&b"a"[..], Ordinal::FIRST),
            (b"a", Ordinal::new(SEQNO_MAX, Kind::Put)),
            (b"a", Ordinal::seek(Seqno(7))),
            (b"a", Ordinal::new(Seqno(7), Kind::Delete)),
            (b"a", Ordinal::new(Seqno(6), Kind::PutTtl)),
            (b"a", Ordinal::new(Seqno(0), Kind::Put)),
            (b"a\0", Ordinal::FIRST),
        ];
        assert!(ordered.is_sorted_by(|a, b| a < b));
    }

    proptest! {
        #[test]
        fn every_ordinal_round_trips(seqno in 0..=SEQNO_MAX.0, kind in 1..=4u8) {
            let kind = Kind::from_byte(kind).expect("there are four");
            let ordinal = Ordinal::new(Seqno(seqno), kind);
            prop_assert_eq!((ordinal.seqno(), ordinal.kind()), (Seqno(seqno), Some(kind)));
        }
    }
}
