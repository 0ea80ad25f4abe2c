//! The server that the tests share. It stops when the process exits.

use std::sync::LazyLock;
use std::time::Duration;

use kvstore_client::{Client, TestServer};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

static SERVER: LazyLock<TestServer> = LazyLock::new(|| TestServer::start().expect("a server"));

pub(crate) fn endpoint() -> String {
    SERVER.endpoint().to_owned()
}

pub(crate) fn client() -> Client {
    SERVER.client_builder().timeout(TIMEOUT).build().expect("the configuration is valid")
}
