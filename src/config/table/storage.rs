//! Keys for the storage engine and compaction.

use super::{DAY, GB, KB, MB, MINUTE, SECOND, TB, is_non_empty, key, narrow, word};
use crate::keys::{Key, Kind};
use crate::settings::{Engine, SyncMode};

/// The default engine.
const ENGINE_DEFAULT: Engine = Engine::Lsm;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.storage.engine",
        ENGINE_DEFAULT.as_str(),
        "storage engine; the memory engine loses all data on restart",
        Kind::Word(Engine::WORDS, |s, v| s.storage.engine = word(Engine::from_word(v))),
    ),
    key(
        "kvstore.storage.data-dir",
        "./data",
        "directory in which this node stores its data",
        Kind::Path(true, |s, v| s.storage.data_dir = v.unwrap_or_default()),
    ),
    key(
        "kvstore.storage.sync",
        "always",
        "when writes are synced to disk: before they are acknowledged (always), periodically (interval) or by the operating system (never); only always guarantees that acknowledged writes survive a power failure",
        Kind::Word(SyncMode::WORDS, |s, v| s.storage.sync = word(SyncMode::from_word(v))),
    ),
    key(
        "kvstore.storage.sync-interval",
        "100ms",
        "time between syncs if kvstore.storage.sync is interval; a power failure can lose the writes of this period",
        Kind::Duration(1, MINUTE, |s, v| s.storage.sync_interval = v),
    ),
    key(
        "kvstore.storage.memtable.max-size",
        "100MB",
        "size at which a shard's memtable is flushed to an SSTable; all memtables together use up to four times this size; the default shrinks with kvstore.memory and on a small volume",
        Kind::Size(64 * KB, 2 * GB, |s, v| s.storage.memtable_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.sstable.max-size",
        "100MB",
        "maximum size of an SSTable file; the default shrinks on a small volume",
        Kind::Size(64 * KB, 2 * GB, |s, v| s.storage.sstable_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.block-cache.max-size",
        "256MB",
        "size of the SSTable block cache, shared by all shards; the default scales with kvstore.memory",
        Kind::Size(0, TB, |s, v| s.storage.block_cache_max_size = narrow(v)),
    ),
    key(
        "kvstore.storage.open-files-max",
        "1000",
        "maximum number of open SSTable files across all shards",
        Kind::Count(16, 1_000_000, |s, v| s.storage.open_files_max = narrow(v)),
    ),
    key(
        "kvstore.storage.disk-free-min",
        "512MB",
        "free disk space below which writes other than deletes are rejected; the default shrinks on a small volume",
        Kind::Size(0, TB, |s, v| s.storage.disk_free_min = v),
    ),
    key(
        "kvstore.storage.encryption.key-files",
        "",
        "files with keys of 32 random bytes for encryption at rest; the first key encrypts and all keys decrypt; if the first item is the word plaintext, the node decrypts its files",
        Kind::List("a path", is_non_empty, |s, v| s.storage.encryption_key_files = v),
    ),
    key(
        "kvstore.storage.encryption.rate",
        "32MB",
        "rate limit for converting existing files after the first key has changed, in bytes per second",
        Kind::Size(MB, 10 * GB, |s, v| s.storage.encryption_rate = v),
    ),
    key(
        "kvstore.compaction.enabled",
        "true",
        "compact SSTables in the background",
        Kind::Switch(|s, v| s.compaction.enabled = v),
    ),
    key(
        "kvstore.compaction.interval",
        "300000ms",
        "maximum time between checks for compaction work and for deleted data to reclaim",
        Kind::Duration(SECOND, 7 * DAY, |s, v| s.compaction.interval = v),
    ),
];
