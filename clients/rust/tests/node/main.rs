//! Tests the typed API against a real node.

mod cache;
mod calls;
mod certificates;
mod frozen;
mod hook;
mod jobs;
mod key_history;
mod locks;
mod mistakes;
mod node;
mod proxy;
mod quotas;
mod round_trip;
mod streams;
mod test_server;
mod transact;
mod transport;
mod updates;

use std::fmt::Debug;
use std::time::Duration;

use kvstore_client::{Client, ErrorKind, Result, ResultStream};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

/// Returns a client, and a key or prefix that no other test uses.
fn setup() -> (Client, String) {
    (node::client(), format!("{:016x}/", rand::random::<u64>()))
}

/// Returns the generator of a property test. `KVSTORE_TEST_SEED` repeats a run.
fn seeded() -> StdRng {
    let seed = std::env::var("KVSTORE_TEST_SEED")
        .map_or_else(|_| rand::random(), |it| it.parse().expect("a seed"));
    println!("KVSTORE_TEST_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

async fn in_time<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(node::TIMEOUT, work).await.expect("timed out")
}

async fn eventually(mut condition: impl AsyncFnMut() -> Result<bool>) {
    in_time(async {
        while !condition().await.expect("no error") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

async fn next<T: Send + 'static>(stream: &mut ResultStream<T>) -> T {
    in_time(stream.try_next()).await.expect("no error").expect("another item")
}

#[track_caller]
fn kind(result: Result<impl Debug>) -> ErrorKind {
    result.expect_err("the call fails").kind()
}
