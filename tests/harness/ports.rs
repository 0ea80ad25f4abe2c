//! Ports for nodes whose address must be known before they start, or must survive a restart.
//!
//! The ports are below the ephemeral range, so the kernel never assigns them to another socket.
//! A test process reserves a block of them by holding the UDP port with the block's first number,
//! and hands out each port once. Unit tests include this file too.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_SIZE: u16 = 100;

/// Returns a loopback address that has no listener and that no other test uses.
pub(crate) fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

pub(crate) fn free_port() -> u16 {
    free_ports(1).start
}

/// Returns `count` consecutive ports.
pub(crate) fn free_ports(count: u16) -> Range<u16> {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    assert!(count <= BLOCK_SIZE);

    let mut unused = UNUSED.lock();
    loop {
        if unused.len() < usize::from(count) {
            *unused = reserve_block();
        }

        let ports = unused.start..unused.start + count;
        unused.start = ports.end;
        if ports.clone().all(is_free) {
            return ports;
        }
    }
}

/// Reserves a block until this process exits.
fn reserve_block() -> Range<u16> {
    for first in PORTS.step_by(BLOCK_SIZE.into()) {
        if let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
            std::mem::forget(reservation);
            return first..first + BLOCK_SIZE;
        }
    }
    panic!("all ports in {PORTS:?} are reserved");
}

/// Binds without listening. A process that another test is spawning would inherit a listener, and
/// block the port until it calls `exec`.
fn is_free(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("a supported option");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
