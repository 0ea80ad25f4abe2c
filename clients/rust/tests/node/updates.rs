//! An update through a type that knows only some members loses nothing.

use kvstore_client::{Client, Condition, Error, ErrorKind, Op, Result};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use crate::{seeded, setup};

#[derive(Serialize, Deserialize)]
struct Part {
    count: u32,
    price: f64,
    parts: Vec<Self>,
}

fn random_number(rng: &mut StdRng) -> String {
    match rng.random_range(0..3) {
        0 => format!("{}.25", rng.random::<u16>()),
        1 => format!("0.{}1", rng.random::<u128>()),
        _ => format!("{}1", rng.random::<u128>() | 1 << 100),
    }
}

/// Returns a document whose known members come first, as the type writes them.
fn random_part(rng: &mut StdRng, depth: u32) -> String {
    let parts: Vec<_> =
        (0..rng.random_range(0..=depth)).map(|_| random_part(rng, depth - 1)).collect();
    let unknown = match rng.random_range(0..3) {
        0 => String::new(),
        1 => format!(r#","größe/{depth}":{}"#, random_number(rng)),
        _ => format!(r#","é":{{"a": [{}, "\u0041", null]}}"#, random_number(rng)),
    };
    format!(
        r#"{{"count":0,"price":{},"parts":[{}]{unknown}}}"#,
        random_number(rng),
        parts.join(",")
    )
}

async fn update(client: &Client, key: &str, form: u8, change: fn(&mut Part)) -> Result<()> {
    if form == 0 {
        let run = async |t: kvstore_client::Transaction| {
            let mut part: Part = t.get_json(key).await?.expect("stored");
            change(&mut part);
            t.put(key, &part)?;
            // A second put must not lose what the first has kept.
            t.get(key).await?;
            t.put(key, &part)
        };
        return client.transact::<_, Error, _>(&run).await;
    }

    let entry = client.get(key).await?.expect("stored");
    let mut part: Part = entry.json()?;
    change(&mut part);
    if form == 1 {
        let txn = client.txn().then(Op::put(key, &part));
        return txn.when(Condition::unchanged(key, &entry)).await.map(drop);
    }
    client.put(key, &part).if_unchanged(&entry).await.map(drop)
}

#[tokio::test]
async fn update_of_one_field_keeps_all_other_members_and_numbers_or_fails() -> Result<()> {
    let (client, key) = setup();
    let mut rng = seeded();
    for _ in 0..200 {
        let stored = random_part(&mut rng, 3);
        client.put_text(&key, &stored).await?;

        let is_nested = rng.random_bool(0.3) && stored.matches("count").count() > 1;
        let change: fn(&mut Part) =
            if is_nested { |it| it.parts[0].count = 1 } else { |it| it.count = 1 };
        let outcome = update(&client, &key, rng.random_range(0..3), change).await;

        let mut expected = stored.clone();
        if let Err(error) = outcome {
            assert!(is_nested && error.kind() == ErrorKind::InvalidArgument, "{error}: {stored}");
        } else {
            let (at, name) =
                stored.match_indices(r#""count":"#).nth(is_nested.into()).expect("a count");
            expected.replace_range(at + name.len()..=at + name.len(), "1");
        }
        assert_eq!(client.get(&key).await?.expect("stored").text(), Some(&*expected));
    }
    Ok(())
}

#[tokio::test]
async fn if_version_and_a_delete_replace_the_document() -> Result<()> {
    let (client, key) = &setup();
    let stored = r#"{"count":0,"price":1.0,"parts":[],"email":"a@example.com"}"#;
    let has_email =
        async || Ok::<_, Error>(client.get(key).await?.expect("stored").text() == Some(stored));

    client.put_text(key, stored).await?;
    let entry = client.get(key).await?.expect("stored");
    client.put(key, &entry.json::<Part>()?).if_version(entry.version()).await?;
    assert!(!has_email().await?);

    client.put_text(key, stored).await?;
    let replace = client.transact(|t| async move {
        let part: Option<Part> = t.get_json(key).await?;
        t.delete(key)?;
        t.put(key, &part)
    });
    replace.await?;
    assert!(!has_email().await?);
    Ok(())
}
