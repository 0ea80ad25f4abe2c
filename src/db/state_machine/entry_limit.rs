//! The limits of one log entry, and the error for a command that exceeds one of them.

use kvstore_core::error::{Error, Reason};
use kvstore_storage::engine::VALUE_BYTES_MAX;

use super::change_log::ROW_BYTES_MAX;
use super::entry::ENTRY_WRITE_BYTES_MAX;
use super::indexes::ENTRY_PARSED_BYTES_MAX;
use super::work::{ENTRY_READ_BYTES_MAX, ENTRY_RETURNED_BYTES_MAX, ENTRY_WORK_BYTES_MAX};

/// The tags from this one on are memory limits. The tag includes the value, because the replies that
/// release 0.5.0 can read have no other field for it.
const MEMORY_TAG: u8 = 128;
const MEMORY_UNIT_BYTES: usize = 8 << 20;

/// The cause of an `Outcome::TooLarge`. The tags are sent between nodes, but never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryLimit {
    /// The size of the write batch.
    Writes,
    /// The size of one row.
    Record,
    /// The documents that updates, conditions and etcd ranges process.
    Processing,
    /// The documents that transactions read.
    Reads,
    /// The documents that are parsed for indexes.
    Indexing,
    /// The events of one revision in etcd mode.
    Revision,
    /// The records that etcd transactions return.
    Response,
    /// The memory for one entry on the smallest node, in units of 8 MiB.
    Memory(u8),
}

impl EntryLimit {
    /// Returns a memory limit of `bytes`, rounded down.
    pub(crate) fn memory(bytes: usize) -> Self {
        let units = u8::try_from(bytes / MEMORY_UNIT_BYTES).unwrap_or(u8::MAX);
        Self::Memory(units.clamp(1, u8::MAX - MEMORY_TAG))
    }

    pub(crate) const fn bytes(self) -> usize {
        self.describe().1
    }

    pub(crate) const fn tag(self) -> u8 {
        match self {
            Self::Writes => 1,
            Self::Record => 2,
            Self::Processing => 3,
            Self::Reads => 4,
            Self::Indexing => 5,
            Self::Revision => 6,
            Self::Response => 7,
            Self::Memory(units) => MEMORY_TAG + units,
        }
    }

    /// The inverse of [`Self::tag`].
    pub(crate) const fn from_tag(tag: u8) -> Option<Self> {
        Some(match tag {
            1 => Self::Writes,
            2 => Self::Record,
            3 => Self::Processing,
            4 => Self::Reads,
            5 => Self::Indexing,
            6 => Self::Revision,
            7 => Self::Response,
            MEMORY_TAG.. => Self::Memory(tag - MEMORY_TAG),
            _ => return None,
        })
    }

    /// Returns the limit's name, its value in bytes, and advice for the client.
    const fn describe(self) -> (&'static str, usize, &'static str) {
        match self {
            Self::Writes => (
                "bytes written to one shard",
                ENTRY_WRITE_BYTES_MAX,
                "use fewer keys or smaller values (index rows and key history count too, and a cross-shard transaction rewrites each of its values that has a TTL)",
            ),
            Self::Record => (
                "bytes in one stored record",
                VALUE_BYTES_MAX,
                "use smaller values, or write fewer keys per request",
            ),
            Self::Processing => (
                "bytes of documents updated or tested in one shard",
                ENTRY_WORK_BYTES_MAX,
                "use fewer keys, operations and conditions per request, because each counts the full size of its documents",
            ),
            Self::Reads => (
                "bytes of documents read in one shard",
                ENTRY_READ_BYTES_MAX,
                "split it into requests with fewer keys",
            ),
            Self::Indexing => (
                "bytes parsed for indexes in one shard",
                ENTRY_PARSED_BYTES_MAX,
                "write fewer documents per request or drop an index, because a document counts once for each indexed field, and an array or object in an index with each() three more times",
            ),
            Self::Revision => (
                "bytes of events in one revision",
                ROW_BYTES_MAX,
                "write or delete fewer keys per request",
            ),
            Self::Response => (
                "bytes returned by one transaction",
                ENTRY_RETURNED_BYTES_MAX,
                "read fewer keys in the transaction, or omit prev_kv",
            ),
            Self::Memory(units) => (
                "bytes of memory for one write",
                units as usize * MEMORY_UNIT_BYTES,
                "split it into requests with fewer keys, or give the cluster's smallest node more memory (kvstore.memory)",
            ),
        }
    }
}

/// Returns the error for `Outcome::TooLarge`. An outcome in the encoding of cluster version 4 has
/// no `limit`.
pub(crate) fn write_too_large(limit: Option<EntryLimit>) -> Error {
    let (name, max, advice) = limit.unwrap_or(EntryLimit::Writes).describe();
    let message = if limit.is_some() {
        format!("the request exceeds the limit of {max} {name}; nothing was changed; {advice}")
    } else {
        // The metadata is that of release 0.4.0, which reports every cause as the write limit.
        "the request would read or write too much data in one shard; nothing was changed; use fewer keys or smaller values".to_owned()
    };

    Error::new(Reason::LimitExceeded, message)
        .with("limit", name)
        .with("max", max)
        .with("unit", "bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_has_a_tag_and_an_error_with_only_its_own_value() {
        for (tag, mebibytes) in (1..).zip([128_usize, 64, 32, 512, 256, 24, 24]).chain([(140, 96)])
        {
            let limit = EntryLimit::from_tag(tag).expect("a known tag");
            assert_eq!(limit.tag(), tag);

            let error = write_too_large(Some(limit));
            let digits: String = error.message().chars().filter(char::is_ascii_digit).collect();
            assert_eq!(digits, (mebibytes << 20).to_string());
            assert!(error.metadata().contains(&("max", digits)));
        }
    }
}
