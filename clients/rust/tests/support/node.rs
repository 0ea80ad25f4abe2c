// Connects to the test node. Tests never fall back to the default endpoint, where a real node may run.

pub(crate) const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

pub(crate) fn endpoints() -> Vec<String> {
    let list = std::env::var("KVSTORE_ENDPOINTS").expect(
        "KVSTORE_ENDPOINTS must name a test node; run `scripts/with-node clients/rust/test`",
    );
    list.split(',').map(str::to_owned).collect()
}

pub(crate) fn client() -> kvstore_client::Client {
    let builder = kvstore_client::Client::builder().endpoints(endpoints()).timeout(TIMEOUT);
    builder.build().expect("the configuration is valid")
}
