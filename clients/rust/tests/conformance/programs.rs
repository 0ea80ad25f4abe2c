//! The steps that are small programs rather than single calls: mistakes and typed reads.

use futures::future::try_join_all;
use kvstore_client::{ChangeKind, Client, Entry, Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::fields::Fields;

pub(crate) async fn run(client: &Client, op: &str, step: &mut Fields) -> Result<Value> {
    let key = &step.text("key");
    match op {
        "misuse_transaction" => {
            rejected(misuse(client, &step.text("mistake"), key, &step.text("other_key")).await)
        }
        "put_lossy" => {
            assert_eq!(step.text("content"), "nan");
            rejected(client.put(key, &[[f64::NAN]]).await.map(drop))
        }
        "increment_if_unchanged" => {
            let times = step.required("times");
            let callers = 0..step.required::<u32>("callers");
            let entries = try_join_all(callers.map(|_| client.get(key).into_future())).await?;

            try_join_all(entries.into_iter().map(|entry| increment(client, key, entry, times)))
                .await?;
            Ok(json!({}))
        }
        "read_typed" => match read_typed(client, key, &step.text("through")).await {
            Err(error) if error.kind() == ErrorKind::Decode => {
                Ok(json!({"mismatch": error.message().split('"').nth(1)}))
            }
            person => Ok(json!(person?)),
        },
        unknown => panic!("unknown step {unknown}"),
    }
}

fn rejected(outcome: Result<()>) -> Result<Value> {
    match outcome {
        Err(error) if error.kind() != ErrorKind::InvalidArgument => Err(error),
        _ => Ok(json!({"rejected": outcome.is_err()})),
    }
}

async fn misuse(client: &Client, mistake: &str, key: &str, other_key: &str) -> Result<()> {
    if mistake == "pending_read" {
        return return_during_a_read(client, key, other_key).await;
    }

    let ended = client.transact(|t| async move { t.put(key, &1).map(|()| t) });
    let ended = ended.await.expect("the commit precedes the mistake");
    match mistake {
        "late_read" => ended.get(other_key).await.map(drop),
        "late_write" => ended.put(other_key, &1),
        unknown => panic!("unknown mistake {unknown}"),
    }
}

async fn return_during_a_read(client: &Client, key: &str, other_key: &str) -> Result<()> {
    let outcome = client.transact(|t| async move {
        t.put(key, &1)?;

        let other_key = other_key.to_owned();
        let mut task = Box::pin(async move {
            t.get(&other_key).await?;
            t.put(&other_key, &1)
        });
        // The runtime has one thread, so the read cannot complete before the function returns.
        assert!(futures::poll!(&mut task).is_pending());
        tokio::spawn(task);
        Ok::<_, Error>(())
    });
    outcome.await
}

async fn increment(
    client: &Client,
    key: &str,
    mut entry: Option<Entry>,
    mut times: u32,
) -> Result<()> {
    // Each conflict is another worker's increment, so the loop is bounded.
    while times > 0 {
        let count: u64 = entry.as_ref().map_or(Ok(0), Entry::json)?;
        match client.put(key, &(count + 1)).if_unchanged(&entry).await {
            Ok(_) => times -= 1,
            Err(error) if error.kind() == ErrorKind::VersionMismatch => {}
            Err(error) => return Err(error),
        }
        entry = client.get(key).await?;
    }
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct Person {
    name: String,
    age: u32,
}

async fn read_typed(client: &Client, key: &str, through: &str) -> Result<Option<Person>> {
    match through {
        "get" => client.get(key).json().await,
        "query" => {
            let first = client.query().prefix(key).stream().json().try_next().await?;
            Ok(first.map(|(_, person)| person))
        }
        "watch" => {
            let mut changes = client.watch().key(key).state().await?;
            match changes.try_next().await?.map(|change| change.kind) {
                Some(ChangeKind::Put(entry)) => entry.json(),
                other => panic!("expected a put, got {other:?}"),
            }
        }
        "transaction" => client.transact(|t| async move { t.get_json(key).await }).await,
        unknown => panic!("unknown read {unknown}"),
    }
}
