//! Optimistic transactions.

use std::cell::Cell;
use std::time::Duration;

use kvstore_client::{Error, ErrorKind, Op, Result};

use crate::{kind, setup};

#[tokio::test]
async fn conflict_on_a_missing_key_reruns_the_function() -> Result<()> {
    let (client, key) = &setup();
    client
        .transact(|t| async move {
            let found: Option<u32> = t.get_json(key).await?;
            if found.is_none() {
                client.put(key, &10).await?;
                assert_eq!(t.get(key).await?, None);
            }
            t.put(key, &(found.unwrap_or(0) + 1))
        })
        .await?;
    assert_eq!(client.get(key).json().await?, Some(11));
    Ok(())
}

#[tokio::test]
async fn application_error_is_returned_only_after_consistent_reads() -> Result<()> {
    let ((client, a), runs) = (&setup(), &Cell::new(0));
    let b = &format!("{a}b");
    let outcome: Result<(), Box<dyn std::error::Error>> = client
        .transact(|t| async move {
            t.get(a).await?;
            if runs.replace(runs.get() + 1) == 0 {
                client.batch_put([(a, 1), (b, 1)]).await?;
            }
            t.get(b).await?;
            t.delete(a)?;
            Err(format!("run {}", runs.get()).into())
        })
        .await;
    assert_eq!(outcome.expect_err("the function fails").to_string(), "run 2");
    assert!(client.get(a).await?.is_some());
    Ok(())
}

#[tokio::test]
async fn ignored_read_error_prevents_the_commit() -> Result<()> {
    let (client, key) = &setup();
    let outcome = client.transact(|t| async move {
        let _ = t.get("").await;
        t.put(key, &1)
    });
    assert_eq!(kind(outcome.await), ErrorKind::InvalidArgument);
    assert_eq!(client.get(key).await?, None);
    Ok(())
}

#[tokio::test]
async fn buffered_writes_are_visible_and_end_with_the_function() -> Result<()> {
    let (client, key) = &setup();
    let ended = client
        .transact(|t| async move {
            t.write(Op::put(key, &1).ttl(Duration::from_mins(10)))?;
            t.write(Op::put(key, &2).keep_ttl())?;
            assert_eq!(t.get_json(key).await?, Some(2));
            Ok::<_, Error>(t)
        })
        .await?;
    assert!(client.get(key).await?.expect("an entry").ttl().is_some());
    assert_eq!(kind(ended.delete(key)), ErrorKind::InvalidArgument);
    Ok(())
}

#[tokio::test]
async fn keep_ttl_does_not_revive_a_buffered_delete() -> Result<()> {
    let (client, key) = &setup();
    let outcome = client.transact(|t| async move {
        t.delete(key)?;
        t.write(Op::put(key, &1).keep_ttl())
    });
    assert_eq!(kind(outcome.await), ErrorKind::KeyNotFound);
    assert_eq!(client.get(key).await?, None);
    Ok(())
}

#[tokio::test]
async fn adds_to_a_changing_key_cause_no_conflict() -> Result<()> {
    let ((client, key), runs) = (&setup(), &Cell::new(0));
    let pay = client.transact(|t| async move {
        runs.update(|runs| runs + 1);
        t.write(Op::add(key, 5).pointer("/cents"))?;
        client.put_text(key, r#"{"cents":100}"#).await?;
        t.write(Op::add(key, 1).pointer("/payments"))?;
        t.write(Op::add(key, 2).pointer("/cents"))
    });
    pay.await?;
    let entry = client.get(key).await?.expect("stored");
    assert_eq!((runs.get(), entry.text()), (1, Some(r#"{"cents":107,"payments":1}"#)));

    let read_after_add = client.transact(|t| async move {
        t.add(key, 1)?;
        t.get(key).await
    });
    assert_eq!(kind(read_after_add.await), ErrorKind::InvalidArgument);
    let add_after_put = client.transact(|t| async move { t.put(key, &1).and(t.add(key, 1)) });
    assert_eq!(kind(add_after_put.await), ErrorKind::InvalidArgument);
    Ok(())
}

#[tokio::test]
async fn persistent_conflict_names_the_contended_key() -> Result<()> {
    let (client, calm) = &setup();
    let (busy, impatient) = (&format!("{calm}busy"), client.with_timeout(Duration::from_secs(2)));
    let outcome = impatient.transact(|t| async move {
        t.get(calm).await?;
        t.get(busy).await?;
        client.put(busy, &1).await.map(drop)
    });

    let error = outcome.await.expect_err("every run conflicts");
    assert_eq!((error.kind(), &error.metadata()["key"]), (ErrorKind::VersionMismatch, busy));
    assert!(error.message().contains(&format!("{:?}", [busy])), "{error}");
    Ok(())
}
