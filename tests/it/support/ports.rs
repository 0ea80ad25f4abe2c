//! Ports for nodes whose address must be known before they start.

use std::net::TcpListener;
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns `count` consecutive free ports that no other test of this process uses. They are below
/// the ephemeral range, because the kernel could otherwise assign them before the node binds them.
pub(crate) fn free_ports(count: u16) -> Range<u16> {
    static NEXT: LazyLock<AtomicU16> =
        LazyLock::new(|| AtomicU16::new(rand::random_range(10_000..19_000)));
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    (0..100)
        .map(|_| NEXT.fetch_add(count, Ordering::Relaxed))
        .map(|first| first..first + count)
        .find(|ports| ports.clone().all(is_free))
        .expect("some ports are free")
}

pub(crate) fn free_port() -> u16 {
    free_ports(1).start
}
