//! Keys for etcd mode. `Config` cannot grow, so `crate::etcd` reads their values.

use super::{DAY, key};
use crate::keys::{Key, Kind};
use crate::value;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.etcd.enabled",
        "false",
        "create the cluster in etcd mode, which serves the etcd v3 API and never splits; fixed when the cluster is created, and inherited by nodes that join or restart",
        Kind::Switch(|_, _| {}),
    ),
    key(
        "kvstore.etcd.port",
        "2379",
        "port for etcd's gRPC API and JSON gateway; 0 picks a free port",
        Kind::Count(0, 65_535, |_, _| {}),
    ),
    key(
        "kvstore.etcd.advertise-url",
        "",
        "URL at which etcd clients reach this node, as MemberList reports it; if empty, it consists of the node's host and kvstore.etcd.port",
        Kind::Text("http://HOST:PORT, https://HOST:PORT, or nothing", is_url, |_, _| {}),
    ),
    key(
        "kvstore.etcd.progress-notify-interval",
        "10m",
        "how often an idle etcd watch that asked for progress notifications receives one",
        Kind::Duration(100, DAY, |_, _| {}),
    ),
];

fn is_url(text: &str) -> bool {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    text.is_empty() || address.is_some_and(value::endpoint)
}
