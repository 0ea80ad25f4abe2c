//! Checks that the node's ports can be bound, before the node writes any file. An error message
//! names the settings with which to choose another port.

use std::io;
use std::net::SocketAddr;

use kvstore_config::NodeSettings;
use tokio::net::TcpSocket;

use super::Error;

/// The etcd port's name and setting, for error messages.
pub(super) const ETCD_NAME: &str = "etcd clients";
pub(super) const ETCD_KEY: &str = "kvstore.etcd.port (KVSTORE_ETCD_PORT, --etcd-port)";
pub(super) const METRICS_NAME: &str = "etcd metrics";
pub(super) const METRICS_KEY: &str = "kvstore.etcd.metrics-address";

/// Checks that the node's ports can be bound. Does not listen on them, so that no client can
/// connect during the check.
pub(super) fn check(settings: &NodeSettings) -> Result<(), Error> {
    let config = &settings.config;
    let http = ("HTTP", config.server.port, "server.port (NODE_PORT, --port)");
    let grpc = ("gRPC", config.grpc.port, "kvstore.grpc.port (KVSTORE_GRPC_PORT, --grpc-port)");
    let grpc = config.grpc.enabled.then_some(grpc);
    let etcd = &config.etcd;
    let etcd = etcd.enabled.then_some((ETCD_NAME, etcd.port, ETCD_KEY));

    let with_host = |(name, port, key)| (name, SocketAddr::new(config.server.address, port), key);
    let addresses = std::iter::once(http).chain(grpc).chain(etcd).map(with_host);
    let metrics = config.etcd.metrics_address.map(|address| (METRICS_NAME, address, METRICS_KEY));

    for (name, address, key) in addresses.chain(metrics) {
        bind(address).map_err(|error| Error::Listen {
            name,
            address,
            source: explained(error, key),
        })?;
    }
    Ok(())
}

fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Set SO_REUSEADDR as the listener does, so that connections in TIME_WAIT do not block the
    // port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// Extends a bind error with advice on how to fix it.
pub(super) fn explained(error: io::Error, key: &str) -> io::Error {
    let message = match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "the port is in use by another process, perhaps a kvstore node; choose another with {key}"
            )
        }
        io::ErrorKind::PermissionDenied => {
            format!("this user may not open the port; choose one above 1023 with {key}")
        }
        io::ErrorKind::AddrNotAvailable => {
            "this machine has no such address; see server.address (SERVER_ADDRESS, --address)"
                .to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), message)
}
