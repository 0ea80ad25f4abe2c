//! Tests of the public API.

mod differential;
mod examples;
mod keys;
mod limits;
mod properties;
mod times;

use kvstore_json::{Cause, FieldTest, Limits, Patch, Pointer, Test};

const LIMITS: Limits = Limits { document_bytes: 1 << 20 };

fn pointer(text: &str) -> Pointer {
    Pointer::parse(text).expect("a pointer")
}

fn apply(document: &str, patch: &Patch) -> Result<String, Cause> {
    let edited = patch.apply(document.as_bytes(), LIMITS).map_err(|error| error.cause)?;
    Ok(String::from_utf8(edited).expect("UTF-8"))
}

fn merge(document: &str, patch: &str) -> Result<String, Cause> {
    apply(document, &Patch::merge(patch).expect("a merge patch"))
}

fn patch(document: &str, operations: &[String]) -> Result<String, Cause> {
    apply(document, &json_patch(operations))
}

fn json_patch(operations: &[String]) -> Patch {
    Patch::json_patch(&format!("[{}]", operations.join(","))).expect("a JSON Patch")
}

/// Formats an operation. `argument` is its source pointer or its value.
fn op(name: &str, path: &str, argument: &str) -> String {
    match name {
        "remove" => format!(r#"{{"op":"remove","path":"{path}"}}"#),
        "move" | "copy" => format!(r#"{{"op":"{name}","path":"{path}","from":"{argument}"}}"#),
        _ => format!(r#"{{"op":"{name}","path":"{path}","value":{argument}}}"#),
    }
}

fn holds(left: &str, test: Test, right: &str) -> bool {
    FieldTest::new(pointer(""), test, right).expect("an operand").matches(Some(left.as_bytes()))
}
