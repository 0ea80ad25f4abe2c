//! Keys for connections, shutdown, CORS and request logging.

use super::{DAY, HOUR, SECOND, above_zero, key, narrow};
use crate::keys::{Key, Kind};
use crate::value;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.http1.idle-timeout",
        "90s",
        "idle time after which an HTTP/1.1 connection is closed; should exceed the idle timeout of your load balancer",
        Kind::Duration(SECOND, DAY, |s, v| s.http1.idle_timeout = v),
    ),
    key(
        "kvstore.http2.max-concurrent-streams",
        "1024",
        "maximum number of concurrent requests per HTTP/2 connection; the etcd port allows at least 8192 more, for watch, keep-alive, lock and election streams",
        Kind::Count(1, 1_000_000, |s, v| s.http2.max_concurrent_streams = narrow(v)),
    ),
    key(
        "kvstore.http2.keep-alive-interval",
        "20s",
        "idle time before a keepalive ping is sent on an HTTP/2 connection; 0 disables pings",
        Kind::Duration(0, DAY, |s, v| s.http2.keep_alive_interval = above_zero(v)),
    ),
    key(
        "kvstore.http2.keep-alive-timeout",
        "20s",
        "how long to wait for the response to a keepalive ping before closing the connection",
        Kind::Duration(SECOND, HOUR, |s, v| s.http2.keep_alive_timeout = v),
    ),
    key(
        "kvstore.http2.connection-age",
        "4h",
        "age at which an HTTP/2 connection is closed gracefully with GOAWAY; 0 means no limit; does not apply to the etcd port",
        Kind::Duration(0, 365 * DAY, |s, v| s.http2.connection_age = above_zero(v)),
    ),
    key(
        "kvstore.http2.connection-age-grace",
        "1m",
        "how long in-flight requests may continue after their connection reaches kvstore.http2.connection-age",
        Kind::Duration(0, DAY, |s, v| s.http2.connection_age_grace = v),
    ),
    key(
        "kvstore.http2.connections-max",
        "10000",
        "maximum number of open connections across all ports; the default shrinks with kvstore.memory",
        Kind::Count(1, 1_000_000, |s, v| s.http2.connections_max = narrow(v)),
    ),
    key(
        "kvstore.shutdown.timeout",
        "20s",
        "time from a shutdown signal until the process exits, but at least 1s; in-flight requests may use three quarters of it",
        Kind::Duration(0, HOUR, |s, v| s.shutdown.timeout = v),
    ),
    key(
        "kvstore.slow",
        "100ms",
        "requests that take at least this long are logged, at most one per second; 0 disables slow request logging",
        Kind::Duration(0, HOUR, |s, v| s.slow = above_zero(v)),
    ),
    key(
        "kvstore.cors.origins",
        "",
        "origins that may send cross-origin (CORS) requests from a browser",
        Kind::List("https://host[:port], or *", value::origin, |s, v| s.cors.origins = v),
    ),
    key(
        "kvstore.cors.hosts",
        "",
        "additional host names that browsers may use to reach a node without TLS",
        Kind::List("a host name without port", value::host, |s, v| s.cors.hosts = v),
    ),
    key(
        "kvstore.audit.file",
        "",
        "audit log file for administrative and denied requests, one JSON object per line; if empty, they go to the main log",
        Kind::Path(false, |s, v| s.logging.audit = v),
    ),
];
