//! Ordinary mistakes, and the correct programs that resemble them.

use std::collections::BTreeMap;

use kvstore_client::{Condition, Error, ErrorKind, Field, Result};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{kind, setup};

#[derive(Serialize)]
struct Point {
    x: f32,
}

#[derive(Serialize)]
enum Shape {
    Newtype(Option<f64>),
    Tuple(u128, f32),
    Struct { points: Vec<Point> },
    Map(BTreeMap<u8, (f32, ())>),
}

fn shapes(x: f32) -> [Shape; 4] {
    [
        Shape::Newtype(Some(x.into())),
        Shape::Tuple(u128::MAX, x),
        Shape::Struct { points: vec![Point { x }] },
        Shape::Map([(1, (x, ()))].into()),
    ]
}

#[tokio::test]
async fn only_non_finite_numbers_are_rejected() -> Result<()> {
    let (client, key) = &setup();
    let finite = (shapes(0.1), None::<f64>, RawValue::NULL);
    client.put(key, &finite).await?;

    for shape in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY].into_iter().flat_map(shapes) {
        let kinds = [
            kind(client.put(key, &shape).await),
            kind(client.merge_patch(key, &shape).await),
            kind(client.count().filter(Field::at("").equal(&shape)).await),
        ];
        assert_eq!(kinds, [ErrorKind::InvalidArgument; 3]);
    }

    let stored = client.get(key).await?.expect("an entry");
    assert_eq!(stored.text(), serde_json::to_string(&finite).ok().as_deref());
    Ok(())
}

#[tokio::test]
async fn if_unchanged_guards_every_write() -> Result<()> {
    let (client, key) = &setup();
    client.put(key, &1).if_unchanged(None).await?;
    let outdated = client.get(key).await?;
    client.put(key, &2).if_unchanged(&outdated).await?;

    for entry in [&None, &outdated] {
        let kinds = [
            kind(client.put(key, &3).if_unchanged(entry).await),
            kind(client.merge_patch(key, &3).if_unchanged(entry).await),
            kind(client.touch(key, None).if_unchanged(entry).await),
            kind(client.delete(key).if_unchanged(entry).await),
        ];
        assert_eq!(kinds, [ErrorKind::VersionMismatch; 4]);
        assert!(!client.txn().when(Condition::unchanged(key, entry)).await?.succeeded);
    }

    let current = client.get(key).await?.expect("an entry");
    assert!(client.txn().when(Condition::unchanged(key, &current)).await?.succeeded);
    assert_eq!(
        kind(client.delete("other").if_unchanged(&current).await),
        ErrorKind::InvalidArgument
    );
    Ok(())
}

#[tokio::test]
async fn transaction_commits_only_if_its_task_is_awaited_or_aborted() -> Result<()> {
    for (ending, expected) in [("forget", None), ("abort", Some(1)), ("await", Some(2))] {
        let (client, key) = &setup();
        let outcome = client.transact(|t| async move {
            t.put(key, &1)?;

            let key = key.clone();
            let mut work = Box::pin(async move {
                t.get("other").await?;
                t.put(key, &2)
            });
            match ending {
                "forget" => drop(tokio::spawn(work)),
                "abort" => {
                    assert!(futures::poll!(&mut work).is_pending());
                    tokio::spawn(work).abort();
                }
                _ => tokio::spawn(work).await.expect("no panic")?,
            }
            Ok::<_, Error>(())
        });

        assert_eq!(outcome.await.is_ok(), expected.is_some(), "{ending}");
        assert_eq!(client.get(key).json().await?, expected, "{ending}");
    }
    Ok(())
}

#[test]
fn client_works_while_its_first_runtime_is_idle_or_gone() -> Result<()> {
    let (client, key) = &setup();
    let runtime =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let write_and_watch = async |value: u32| {
        client.put(key, &value).await?;
        let cache = client.cache(key).await?;
        assert_eq!(cache.get_json(key)?, Some(value));
        Ok::<_, Error>(cache)
    };

    let first = runtime();
    let cache = first.block_on(write_and_watch(1))?;
    runtime().block_on(write_and_watch(2))?;

    drop(first);
    assert!(cache.len().is_err_and(|error| error.message().contains("open a new cache")));
    runtime().block_on(write_and_watch(3)).map(drop)
}
