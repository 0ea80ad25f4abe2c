//! The Rust worker of `tests/system/drills/certificates.py`, which describes the commands.

#[path = "support/node.rs"]
mod node;

use std::time::Duration;

use kvstore_client::{ChangeKind, Client, Result, Session};

const PIPELINED_PUTS: u32 = 20;

async fn check_order(client: &Client, session: &Session) -> Result<()> {
    let mut puts = Vec::new();
    for number in 0..PIPELINED_PUTS {
        puts.push(session.send(client.put("rust/session", &number)).await?);
    }
    assert!(futures::future::try_join_all(puts).await?.is_sorted(), "puts were reordered");
    Ok(())
}

#[tokio::main(worker_threads = 1)]
async fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let key = "rust/value";
    let (_server, client) = node::connect()?;
    let lock = client.lock("rust/lock").await?;
    let leadership = client.election("rust/leader").campaign("rust").await?;
    let cache = client.cache(key).await?;
    let mut changes = client.watch().key(key).await?;
    let busy = client.session().await?;
    let idle = client.session().await?;

    for line in std::io::stdin().lines() {
        match line?.as_str() {
            "check" => {
                check_order(&client, &busy).await?;
                assert!(client.scan().prefix(key).stream().try_next().await?.is_some());
                assert!(!lock.lease().is_lost() && !leadership.lease().is_lost());
                assert!(client.txn().when(lock.guard()).when(leadership.guard()).await?.succeeded);
            }
            "idle" => check_order(&client, &idle).await?,
            number => {
                let number: u64 = number.parse()?;
                if let Err(error) = client.put(key, &number).await {
                    println!("{error}");
                    continue;
                }

                let change = changes.try_next().await?.ok_or("the watch has ended")?;
                let ChangeKind::Put(entry) = change.kind else { panic!("the change is not a put") };
                assert_eq!(entry.json::<u64>()?, number);
                while cache.get_json(key)? != Some(number) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            }
        }
        println!("done");
    }

    idle.close().await?;
    Ok(busy.close().await?)
}
