//! Keys for backups and integrity checks.

use super::{DAY, GB, MB, TB, above_zero, is_non_empty, key};
use crate::keys::{Key, Kind};

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.backup.dir",
        "./backups",
        "the only directory under which this node writes requested backups; if empty, such backups are rejected",
        Kind::Path(false, |s, v| s.backup.dir = v),
    ),
    key(
        "kvstore.backup.url",
        "",
        "target for scheduled backups (`kvstore backup schedule`) and for backups started in the console: an s3://, gs:// or az:// URL, or a directory shared by all nodes",
        Kind::Text(
            "s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH, a directory, or nothing",
            |v| v.split_once("://").is_none_or(|(kind, _)| ["s3", "gs", "az"].contains(&kind)),
            |s, v| s.backup.url = is_non_empty(v).then(|| v.into()),
        ),
    ),
    key(
        "kvstore.backup.key-file",
        "",
        "file with the 32-byte key that encrypts backups to kvstore.backup.url; empty disables encryption",
        Kind::Path(false, |s, v| s.backup.key_file = v),
    ),
    key(
        "kvstore.backup.allow-plaintext",
        "false",
        "let a node that encrypts its data write backups without kvstore.backup.key-file, and serve etcd snapshots",
        Kind::Switch(|s, v| s.backup.allow_plaintext = v),
    ),
    key(
        "kvstore.backup.rate",
        "64MB",
        "rate limit for this node's reads across all backups, in bytes per second",
        Kind::Size(MB, TB, |s, v| s.backup.rate = v),
    ),
    key(
        "kvstore.check.interval",
        "24h",
        "time between scheduled consistency checks of each shard; 0 disables the schedule",
        Kind::Duration(0, 365 * DAY, |s, v| s.check.interval = above_zero(v)),
    ),
    key(
        "kvstore.check.start-delay",
        "5m",
        "how long after startup this node waits before it starts scheduled consistency checks",
        Kind::Duration(0, DAY, |s, v| s.check.start_delay = v),
    ),
    key(
        "kvstore.check.rate",
        "32MB",
        "rate limit for this node's reads across all consistency checks, in bytes per second",
        Kind::Size(MB, GB, |s, v| s.check.rate = v),
    ),
];
