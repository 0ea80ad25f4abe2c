//! Keys for etcd mode.

use std::net::SocketAddr;

use super::{DAY, is_non_empty, key, narrow};
use crate::keys::{Key, Kind};
use crate::value;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.etcd.enabled",
        "false",
        "create the cluster in etcd mode, which serves the etcd v3 API and never splits; fixed when the cluster is created, and inherited by nodes that join or restart",
        Kind::Switch(|s, v| s.etcd.enabled = v),
    ),
    key(
        "kvstore.etcd.port",
        "2379",
        "port for etcd's gRPC API and JSON gateway; 0 picks a free port",
        Kind::Count(0, 65_535, |s, v| s.etcd.port = narrow(v)),
    ),
    key(
        "kvstore.etcd.advertise-url",
        "",
        "URL at which etcd clients reach this node, as MemberList reports it; if empty, it consists of the node's host and kvstore.etcd.port",
        Kind::Text("http://HOST:PORT, https://HOST:PORT, or nothing", is_url, |s, v| {
            s.etcd.advertise_url = is_non_empty(v).then(|| v.into());
        }),
    ),
    key(
        "kvstore.etcd.metrics-address",
        "",
        "additional address for etcd's /metrics and health endpoints, without TLS or credentials; needs kvstore.cluster.insecure unless it is loopback; replaces etcd's --listen-metrics-urls",
        Kind::Text("IP:PORT, such as 127.0.0.1:2381, or nothing", is_socket_address, |s, v| {
            s.etcd.metrics_address = v.parse().ok();
        }),
    ),
    key(
        "kvstore.etcd.progress-notify-interval",
        "10m",
        "how often an idle etcd watch that asked for progress notifications receives one",
        Kind::Duration(100, DAY, |s, v| s.etcd.progress_notify_interval = v),
    ),
];

fn is_socket_address(text: &str) -> bool {
    text.is_empty() || text.parse::<SocketAddr>().is_ok_and(|address| address.port() != 0)
}

fn is_url(text: &str) -> bool {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    text.is_empty() || address.is_some_and(value::endpoint)
}
