//! Tests the transport against fake nodes that fail, freeze and limit their connections.

mod fake;
mod history;
mod indexes;
mod locks;
mod pipelining;
mod retries;
mod routing;
mod security;
mod streams;
mod tenants;

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Client, Config};
use crate::Endpoint;
use crate::proto::v1::{GetRequest, PutRequest};

/// A timeout that no passing test reaches.
const LONG: Duration = Duration::from_secs(40);

/// A timeout that a test waits for, which still leaves a busy machine time to send the request.
const SHORT: Duration = Duration::from_secs(1);

fn config(endpoints: &[&Endpoint]) -> Config {
    let endpoints = endpoints.iter().copied().cloned().collect();
    Config { endpoints, timeout: LONG, routing: false, ..Config::default() }
}

fn client(endpoints: &[&Endpoint]) -> Client {
    Client::from_config(config(endpoints)).expect("a valid configuration")
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned(), ..PutRequest::default() }
}

fn get(key: &str) -> GetRequest {
    GetRequest { key: key.to_owned(), ..GetRequest::default() }
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LONG, poll).await.expect(what);
}

/// Advances the clock. No call may be in flight, because it would time out.
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}
