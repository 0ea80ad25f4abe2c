//! Runs the shared conformance suite (`clients/conformance/README.md`) through the typed API.
//!
//! An argument selects the cases whose `file/name` contains it. Unknown steps, fields and matchers
//! fail, and so does a run without cases.

mod fields;
mod history;
mod jobs;
#[path = "../support/node.rs"]
mod node;
mod programs;
mod steps;

use std::collections::HashMap;
use std::fs;
use std::process::ExitCode;

use kvstore_client::Client;
use serde_json::{Value, json};

use self::fields::Fields;

type Saved = HashMap<String, Value>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let filter = std::env::args().skip(1).find(|word| !word.starts_with('-')).unwrap_or_default();
    let (_server, client) = node::connect()?;
    let mut passed = 0;
    let mut failed = 0;
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance"))? {
        let file = file?;
        let name = file.file_name();
        let Some(stem) = name.to_str().and_then(|name| name.strip_suffix(".json")) else {
            continue;
        };
        for case in serde_json::from_slice::<Vec<Value>>(&fs::read(file.path())?)? {
            let name = format!("{stem}/{}", case["name"].as_str().ok_or("a case has no name")?);
            if !name.contains(&filter) {
                continue;
            }
            if case["clients"].as_array().is_some_and(|names| !names.contains(&json!("rust"))) {
                println!("skipped {name}: {}", case["why"]);
            } else if tokio::spawn(run(client.clone(), case)).await.is_ok() {
                passed += 1;
            } else {
                println!("FAILED {name}");
                failed += 1;
            }
        }
    }
    println!("{passed} passed, {failed} failed");
    Ok(if passed > 0 && failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run(client: Client, case: Value) {
    let (prefix, mut saved) = (format!("p{:016x}", rand::random::<u64>()), Saved::new());
    for (index, step) in case["steps"].as_array().expect("a list of steps").iter().enumerate() {
        let mut step = Fields::from(expand(step, &prefix, &saved));
        let (expected, error) = (step.optional("expect"), step.optional::<Value>("error"));
        let path = format!("step {}", index + 1);
        match (steps::run(&client, &mut step).await, error) {
            (Ok(result), None) => {
                compare(&expected.unwrap_or(json!({})), &result, &mut saved, &path);
            }
            (Err(actual), Some(error)) => {
                let code = error["code"].as_str().expect("a code").replace('_', "");
                assert_eq!(format!("{:?}", actual.code()).to_uppercase(), code, "{path}: {actual}");
                assert_eq!(actual.reason(), error["reason"], "{path}: {actual}");
                for name in error["has_metadata"].as_array().into_iter().flatten() {
                    let value = actual.metadata().get(name.as_str().expect("a name"));
                    assert!(value.is_some_and(|value| !value.is_empty()), "{path}: no {name}");
                }
            }
            (result, error) => panic!("{path}: expected the error {error:?}, got {result:?}"),
        }
    }
}

/// Replaces placeholders and references to saved values.
fn expand(value: &Value, prefix: &str, saved: &Saved) -> Value {
    match value {
        Value::String(text) => expand_text(text, prefix),
        Value::Array(items) => items.iter().map(|item| expand(item, prefix, saved)).collect(),
        Value::Object(members) => match value["saved"].as_str() {
            Some(name) => saved[name].clone(),
            None => members
                .iter()
                .map(|(name, member)| {
                    let name = expand_text(name, prefix).as_str().expect("a key").to_owned();
                    (name, expand(member, prefix, saved))
                })
                .collect(),
        },
        other => other.clone(),
    }
}

fn expand_text(text: &str, prefix: &str) -> Value {
    let text = text.replace("$P", prefix);
    let arguments = |name: &str| text.strip_prefix(name)?.strip_suffix(')');
    if let Some(arguments) = arguments("$REPEAT(") {
        let (part, count) = arguments.rsplit_once(',').expect("two arguments");
        return part.repeat(count.parse().expect("a count")).into();
    }
    if let Some(arguments) = arguments("$ENTRIES(") {
        let parts: Vec<_> = arguments.splitn(3, ',').collect();
        let count: u32 = parts[1].parse().expect("a count");
        return (0..count).map(|number| (format!("{}{number:06}", parts[0]), parts[2])).collect();
    }
    text.into()
}

fn compare(expected: &Value, actual: &Value, saved: &mut Saved, path: &str) {
    match (expected, actual) {
        (Value::Object(members), Value::Object(result)) => {
            for (name, member) in members {
                let field =
                    result.get(name).unwrap_or_else(|| panic!("{path}: no {name} in {actual}"));
                compare(member, field, saved, &format!("{path}.{name}"));
            }
        }
        (Value::Array(expected), Value::Array(actual)) => {
            assert_eq!(actual.len(), expected.len(), "{path}: length");
            for (index, (expected, actual)) in expected.iter().zip(actual).enumerate() {
                compare(expected, actual, saved, &format!("{path}[{index}]"));
            }
        }
        (Value::Object(matchers), Value::Number(_) | Value::String(_)) => {
            let number = |value: &Value| value.as_f64().expect("a number");
            for (matcher, operand) in matchers {
                let earlier = || &saved[operand.as_str().expect("a name")];
                let holds = match matcher.as_str() {
                    "save" => true,
                    "same" => actual == earlier(),
                    "not" => actual != earlier(),
                    "above" => actual.as_u64() > earlier().as_u64(),
                    "min" => number(actual) >= number(operand),
                    "max" => number(actual) <= number(operand),
                    unknown => panic!("{path}: unknown matcher {unknown}"),
                };
                assert!(holds, "{path}: expected {expected}, got {actual}; saved: {saved:?}");
            }
            if let Some(name) = expected["save"].as_str() {
                saved.insert(name.to_owned(), actual.clone());
            }
        }
        _ => assert_eq!(actual, expected, "{path}"),
    }
}
