//! The program that `tests/system/clients/cluster.py` drives. For each input line `PREFIX COUNT`,
//! it puts and gets that many keys, and prints `done`. It holds a lock throughout, which must
//! survive the killed node.

#[path = "support/node.rs"]
mod node;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (_server, client) = node::connect()?;
    let lock = client.lock("lock/rust").ttl(std::time::Duration::from_secs(15)).await?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let (prefix, count) = line.split_once(' ').ok_or("expected PREFIX COUNT")?;
        for number in 0..count.parse::<u32>()? {
            let key = format!("{prefix}/{number}");
            client.put(&key, &number).await?;
            assert_eq!(client.get(&key).json().await?, Some(number), "{key}");
        }
        println!("done");
    }
    assert!(!lock.lease().is_lost(), "the lease was lost");
    assert!(client.txn().when(lock.guard()).await?.succeeded, "the lock was lost");
    Ok(lock.release().await?)
}
