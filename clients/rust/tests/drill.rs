//! This client's part in `tests/system/drills/regions.py`, which describes its protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt as _;
use kvstore_client::{Client, Op};

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The default endpoint may be a node with real data.
    std::env::var("KVSTORE_ENDPOINTS")?;
    let name = std::env::args().nth(1).ok_or("expected a name")?;
    let client = Client::builder().build()?;
    let lock = client.lock(format!("lock/{name}")).await?;

    let watched = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&watched);
    let mut changes = client.watch().prefix(format!("{name}/")).state().await?;
    let watching = tokio::spawn(async move {
        let mut keys = BTreeMap::new();
        while let Some(Ok(change)) = changes.next().await {
            change.apply_to(&mut keys);
            count.store(keys.len(), Ordering::Relaxed);
        }
    });

    for line in std::io::stdin().lines() {
        match line?.split_once(' ').ok_or("expected METHOD KEY")? {
            ("put", key) => drop(client.put(key, &1).await?),
            ("txn", key) => {
                let txn = client.txn().when(lock.guard()).then(Op::put(key, &1));
                let result = txn.then(Op::add(format!("count/{name}"), 1)).await?;
                assert!(result.succeeded && !lock.lease().is_lost(), "the lock was lost");
            }
            (_, key) => assert_eq!(client.get(key).json().await?, Some(1), "{key}"),
        }
        assert!(!watching.is_finished(), "the watch has ended");
        println!("{}", watched.load(Ordering::Relaxed));
    }
    Ok(())
}
