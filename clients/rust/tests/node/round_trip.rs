//! What an application stores is what it reads back. `KVSTORE_TEST_SEED` repeats a run of the property test.

use std::collections::HashSet;

use kvstore_client::{Entry, ErrorKind, Result, Strict};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{eventually, in_time, kind, next, seeded, setup};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity {
    #[serde(alias = "id")]
    user_id: u64,
    #[serde(default = "rand::random")]
    token: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Size {
    Small(u8),
    Large(u64),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Member {
    #[serde(flatten)]
    identity: Identity,
    balance: i128,
    ratio: f64,
    size: Size,
    #[serde(default, skip_serializing_if = "HashSet::is_empty")]
    groups: HashSet<i64>,
    #[serde(default, rename(serialize = "rolloutPercent"))]
    percent: u8,
    #[serde(skip)]
    secret: bool,
    parent: Option<Box<Self>>,
}

/// Also returns whether the value has content that its JSON cannot restore.
fn random_member(rng: &mut StdRng) -> (Member, bool) {
    let loss = rng.random_range(0..12);
    let (parent, is_parent_lossy) = rng.random_bool(0.3).then(|| random_member(rng)).unzip();
    let member = Member {
        identity: Identity { user_id: rng.random(), token: rng.random() },
        balance: rng.random(),
        ratio: rng.random::<f64>() * 10_f64.powi(rng.random_range(-30..30)),
        size: Size::Large(if loss == 0 { 7 } else { rng.random_range(256..u64::MAX) }),
        groups: (0..rng.random_range(0..4)).map(|_| rng.random()).collect(),
        percent: u8::from(loss == 1),
        secret: loss == 2,
        parent: parent.map(Box::new),
    };
    (member, loss <= 2 || is_parent_lossy == Some(true))
}

#[tokio::test]
async fn random_values_read_back_equal_or_are_rejected() -> Result<()> {
    let (client, key) = setup();
    let mut rng = seeded();
    for _ in 0..200 {
        let (member, is_lossy) = random_member(&mut rng);
        let checked = client.put(&key, &Strict(&member)).await;
        if is_lossy {
            assert_eq!(kind(checked), ErrorKind::InvalidArgument, "{member:?}");
            continue;
        }

        checked?;
        client.put(&key, &member).await?;
        assert_eq!(client.get(&key).json::<Member>().await?, Some(member));
    }
    Ok(())
}

#[tokio::test]
async fn reads_reject_what_the_type_would_change() -> Result<()> {
    #[derive(Deserialize)]
    struct Partial {
        #[serde(rename = "/token")]
        token: u32,
    }

    let (client, key) = setup();
    for (value, problem) in [
        (json!({"userId": 1}), "differs on each read"),
        (json!({"userId": 1, "token": 2, "isAdmin": false}), "/isAdmin"),
    ] {
        client.put(&key, &value).await?;
        let entry = client.get(&key).await?.expect("stored");
        entry.json::<Identity>()?;
        let error = entry.json_strict::<Identity>().expect_err(problem);
        assert!(error.kind() == ErrorKind::Decode && error.message().contains(problem), "{error}");
    }

    let entry: Entry = next(&mut client.range().prefix(&key).fields(["/token"]).stream()).await;
    assert_eq!(entry.json::<Partial>()?.token, 2);
    let error = entry.json::<Option<Identity>>().expect_err("a whole document");
    assert!(error.message().contains("projection"), "{error}");
    Ok(())
}

#[tokio::test]
async fn cache_keeps_the_last_valid_value_and_recovers() -> Result<()> {
    let (client, prefix) = setup();
    let [a, b, c] = ["a", "b", "c"].map(|name| format!("{prefix}{name}"));
    client.batch_put([(&a, json!(true)), (&b, json!(true)), (&c, json!("broken"))]).await?;

    let (sender, mut errors) = tokio::sync::mpsc::channel(2);
    let report = move |error| sender.try_send(error).expect("two errors");
    let cache = client.cache(&prefix).validate::<bool>(report).await?;
    let typed = client.cache(&prefix).of::<bool>().await?;
    client.put(&a, "false").await?;
    for key in [&c, &a] {
        assert!(in_time(errors.recv()).await.expect("an error").message().contains(key));
    }
    assert_eq!(
        (cache.get_json(&a)?, cache.get_json(&b)?, cache.len()?),
        (Some(true), Some(true), 2)
    );

    client.put(&c, &true).await?;
    eventually(async || Ok(typed.len()? == 3)).await;
    assert_eq!(typed.get_json(&a)?, Some(true));

    client.put(&a, &false).await?;
    eventually(async || Ok(cache.get_json(&a)? == Some(false))).await;
    Ok(())
}
