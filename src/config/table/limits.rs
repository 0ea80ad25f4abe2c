//! Keys for request limits, expiry and change log retention.

use super::{DAY, GB, HOUR, KB, MB, TB, key, narrow};
use crate::keys::{Key, Kind};

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.limits.key-size",
        "4KiB",
        "maximum key size",
        Kind::Size(1, 4 * KB, |s, v| s.limits.key_size = narrow(v)),
    ),
    key(
        "kvstore.limits.value-size",
        "1MiB",
        "maximum value size; in etcd mode, the default is 1.5MiB",
        Kind::Size(1, 64 * MB, |s, v| s.limits.value_size = narrow(v)),
    ),
    key(
        "kvstore.limits.batch-entries",
        "10000",
        "maximum number of entries in a batch",
        Kind::Count(1, 1_000_000, |s, v| s.limits.batch_entries = narrow(v)),
    ),
    key(
        "kvstore.limits.batch-size",
        "8MiB",
        "maximum total size of the keys and values in a batch",
        Kind::Size(1, 256 * MB, |s, v| s.limits.batch_size = narrow(v)),
    ),
    key(
        "kvstore.limits.page-items-default",
        "1000",
        "number of items per page of results if the request sets no limit",
        Kind::Count(1, 1_000_000, |s, v| s.limits.page_items_default = narrow(v)),
    ),
    key(
        "kvstore.limits.page-items",
        "10000",
        "maximum number of items in a page of results",
        Kind::Count(1, 1_000_000, |s, v| s.limits.page_items = narrow(v)),
    ),
    key(
        "kvstore.limits.page-size",
        "4MiB",
        "maximum total size of the keys and values in a page of results",
        Kind::Size(KB, 256 * MB, |s, v| s.limits.page_size = narrow(v)),
    ),
    key(
        "kvstore.limits.request-size",
        "16MiB",
        "maximum request size after decompression",
        Kind::Size(KB, 512 * MB, |s, v| s.limits.request_size = narrow(v)),
    ),
    key(
        "kvstore.limits.deadline-default",
        "30s",
        "deadline for requests that do not set one",
        Kind::Duration(1, HOUR, |s, v| s.limits.deadline_default = v),
    ),
    key(
        "kvstore.limits.deadline-max",
        "60s",
        "maximum request deadline; longer deadlines are capped to this value",
        Kind::Duration(1, HOUR, |s, v| s.limits.deadline_max = v),
    ),
    key(
        "kvstore.limits.in-flight-requests",
        "16384",
        "maximum number of requests that this node processes concurrently",
        Kind::Count(1, 1_000_000, |s, v| s.limits.in_flight_requests = narrow(v)),
    ),
    key(
        "kvstore.limits.in-flight-size",
        "512MiB",
        "memory for all clients' requests, unsent responses, sessions and watches; the default shrinks with kvstore.memory",
        Kind::Size(KB, TB, |s, v| s.limits.in_flight_size = narrow(v)),
    ),
    key(
        "kvstore.limits.session-operations",
        "1024",
        "maximum number of pending operations per session stream",
        Kind::Count(1, 1_000_000, |s, v| s.limits.session_operations = narrow(v)),
    ),
    key(
        "kvstore.limits.session-size",
        "8MiB",
        "maximum total size of the pending operations per session stream",
        Kind::Size(KB, GB, |s, v| s.limits.session_size = narrow(v)),
    ),
    key(
        "kvstore.limits.watchers",
        "100000",
        "maximum number of concurrent watchers on this node; they do not count as in-flight requests, but their memory counts against kvstore.limits.in-flight-size",
        Kind::Count(1, 1_000_000, |s, v| s.limits.watchers = narrow(v)),
    ),
    key(
        "kvstore.ttl.count-downtime",
        "true",
        "let TTLs count down, by the wall clock, while no replica of a shard runs; false pauses them; use the same value on all nodes",
        Kind::Switch(|s, v| s.count_downtime = v),
    ),
    key(
        "kvstore.watch.history-time",
        "10m",
        "how long each shard retains its change log so that watches can resume; slightly more may be kept; 0 disables watches; with continuous backup or in etcd mode, the default is 1h",
        Kind::Duration(0, DAY, |s, v| s.watch.history_time = v),
    ),
    key(
        "kvstore.watch.history-size",
        "64MiB",
        "size limit of each shard's change log; may be exceeded slightly; an eighth of it applies while disk space is low; with continuous backup or in etcd mode, the default is 1GiB; the default shrinks on a small volume",
        Kind::Size(KB, TB, |s, v| s.watch.history_size = v),
    ),
];
