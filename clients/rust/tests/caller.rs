//! Makes the concurrent calls that `clients/pipelining/caller.py` requests.

use std::time::Duration;

use kvstore_client::{Client, ErrorKind, Result};

async fn call(client: &Client, method: &str, key: &str, value: &str) -> Result<String> {
    if method == "put" {
        return Ok(format!("ok {} {value}", client.put_text(key, value).await?));
    }
    Ok(client.get(key).await?.map_or_else(
        || "missing".to_owned(),
        |entry| format!("ok {} {}", entry.version(), entry.text().unwrap_or_default()),
    ))
}

async fn run(client: Client, text: String) {
    let words: Vec<_> = text.split(' ').collect();
    let [id, method, key, value, timeout, cancel] = words[..] else { panic!("{text}") };
    let duration = |text: &str| Duration::from_millis(text.parse().expect("milliseconds"));
    let cancel_after = if cancel == "0" { Duration::from_hours(1) } else { duration(cancel) };

    let client = client.with_timeout(duration(timeout));
    match tokio::time::timeout(cancel_after, call(&client, method, key, value)).await {
        Ok(Ok(outcome)) => println!("{id} {outcome}"),
        Ok(Err(error)) if error.kind() != ErrorKind::OutcomeUnknown => println!("{id} failed"),
        _ => println!("{id} unknown"),
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    std::env::var("KVSTORE_ENDPOINTS").map_err(|_| "KVSTORE_ENDPOINTS must name a test node")?;
    let mode = std::env::args().nth(1).ok_or("expected a mode")?;
    let mut client = Client::builder().pipelining(mode != "off").build()?;
    if mode == "header" {
        client = client.with_header("x-caller", "1")?;
    }

    for line in std::io::stdin().lines() {
        let calls: Vec<_> = line?.split(';').map(|it| run(client.clone(), it.to_owned())).collect();
        tokio::spawn(futures::future::join_all(calls));
    }
    Ok(())
}
