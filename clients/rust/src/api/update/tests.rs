//! Tests of the merge of an update.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::proto::v1 as pb;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Order {
    #[serde(alias = "qty")]
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    price: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    weight: Option<f32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lines: Vec<Self>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: BTreeMap<String, Value>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "state")]
enum Job {
    Waiting { since: u32 },
    Done { code: u32 },
}

fn entry(text: &str) -> Entry {
    let content = Some(pb::item::Content::Value(text.to_owned()));
    Entry::new(pb::Item { key: "k".to_owned(), content, ..pb::Item::default() })
}

fn written_back(entry: &Entry, value: &impl Serialize) -> Result<String, String> {
    let (text, written) = Written::encode(value);
    let mut text = text.expect("valid");
    written.merge(entry, &mut text).map_err(|error| error.message().to_owned())?;
    Ok(text)
}

fn updated<T: Serialize + DeserializeOwned>(
    stored: &str,
    change: fn(&mut T),
) -> Result<String, String> {
    let entry = entry(stored);
    let mut value = entry.json().expect("the type fits");
    change(&mut value);
    written_back(&entry, &value)
}

#[track_caller]
fn assert_lost(outcome: Result<String, String>, pointer: &str) {
    let message = outcome.expect_err(pointer);
    assert!(message.contains(&format!("{pointer:?}")), "{message}");
}

#[test]
fn unknown_members_and_unchanged_numbers_survive() {
    let stored = r#" { "é\n" : [1e999], "qty": 1, "price": 0.10000000000000000001, "weight": 0.123456789012,
        "lines": [{"count": 2, "sku":null}, {"sku": "b", "count": 3, "price": 5}] }"#;
    let merged = updated(stored, |order: &mut Order| {
        order.count = 7;
        order.lines.reverse();
        order.lines.push(Order::default());
    });

    let lines = r#"[{"count":3,"price":5.0,"sku":"b"},{"count":2,"sku":null},{"count":0}]"#;
    let expected = format!(
        r#"{{"count":7,"price":0.10000000000000000001,"weight":0.123456789012,"lines":{lines},"é\n":[1e999]}}"#
    );
    assert_eq!(merged, Ok(expected));
}

#[test]
fn changes_and_removals_are_not_undone() {
    let stored = r#"{"count":9007199254740993,"price":19.990000000000002,"weight":1,"extra":{"a":{"b":1},"c":2},"lines":[{"x":1}]}"#;
    let merged = updated(stored, |order: &mut Order| {
        (order.count, order.price, order.weight) = (order.count - 1, Some(19.99), None);
        order.extra = [("a".to_owned(), json!({}))].into();
        order.lines.clear();
    });
    assert_eq!(
        merged.as_deref(),
        Ok(r#"{"count":9007199254740992,"price":19.99,"extra":{"a":{}}}"#)
    );

    let done = updated(r#"{"state":"Waiting","since":1}"#, |job| *job = Job::Done { code: 0 });
    assert_eq!(done.as_deref(), Ok(r#"{"state":"Done","code":0}"#));
    assert_eq!(updated(r#"{"a":1}"#, |it: &mut Value| *it = json!({})).as_deref(), Ok("{}"));
}

#[test]
fn content_that_cannot_be_kept_fails_the_put() {
    let bump = |order: &mut Order| order.lines[1].count += 1;
    assert_lost(updated(r#"{"lines":[{},{"count":1,"a/b":1}]}"#, bump), "/lines/1/a~1b");
    assert_lost(
        updated(r#"{"lines":[{},{"price":1.00000000000000000001}]}"#, bump),
        "/lines/1/price",
    );
    assert!(updated(r#"{"lines":[{"count":0,"a":1},{"price":1.50}]}"#, bump).is_ok());

    let job = r#"{"state":"Done","code":1,"log":"x"}"#;
    assert_lost(updated(job, |_: &mut Job| {}), "/log");
    assert_lost(updated(&format!("[{job}]"), |_: &mut Vec<Job>| {}), "/0/log");

    let entry = entry(r#"{"count":1,"email":"a@example.com"}"#);
    assert!(written_back(&entry, &json!({})).is_ok(), "no type has read the entry");
    let order: Order = entry.json().expect("the type fits");
    assert_lost(written_back(&entry, &json!({"count": 2})), "/email");
    entry.json::<Value>().expect("JSON");
    assert!(written_back(&entry, &Some(&order)).is_ok_and(|text| text.contains("email")));
}

#[test]
fn untyped_read_rejects_a_number_that_it_would_round() {
    let entry = entry(r#"{"price":0.10000000000000000001}"#);
    assert!(entry.json::<Value>().is_err() && entry.json::<BTreeMap<String, Value>>().is_err());
    assert!(entry.json::<Order>().is_ok() && entry.json::<&serde_json::value::RawValue>().is_ok());
}
