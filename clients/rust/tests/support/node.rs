//! Connects to the cluster under test. It never falls back to the default endpoint, where a real node
//! may run.

use kvstore_client::{Client, Result, TestServer};

/// Returns a client of the cluster in `KVSTORE_ENDPOINTS`, or else a new server and its client.
pub(crate) fn connect() -> Result<(Option<TestServer>, Client)> {
    let is_external = std::env::var("KVSTORE_ENDPOINTS").is_ok_and(|list| !list.is_empty());
    let server = if is_external { None } else { Some(TestServer::start()?) };

    let builder = server.as_ref().map_or_else(Client::builder, TestServer::client_builder);
    let pipelining = std::env::var("CONFORMANCE_PIPELINING").ok();
    let builder = builder.pipelining(pipelining.as_deref() != Some("off"));
    let client = builder.timeout(std::time::Duration::from_secs(30)).build()?;

    // See clients/conformance/README.md.
    for _ in 0..if pipelining.is_some() { 12 } else { 0 } {
        let client = client.clone();
        tokio::spawn(async move { while client.get("absent").await.is_ok() {} });
    }
    Ok((server, client))
}
