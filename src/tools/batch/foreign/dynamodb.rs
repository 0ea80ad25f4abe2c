//! Reads DynamoDB's typed JSON: the output of `aws dynamodb scan`, `query` and `get-item`, and the
//! lines of a full export to S3.
//!
//! Numbers keep their digits, sets become arrays, and binary values stay base64 strings.

use std::io::Read;

use serde_json::value::RawValue;

use super::DEPTH_MAX;
use crate::batch::event::{BadLine, Event};
use crate::batch::fields::{Fields, is_number, quoted};
use crate::batch::hints::excerpt;
use crate::batch::objects::{Object, Objects};

/// Calls `emit` for each item. Returns a warning if more pages follow the last one in the input.
pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    mut emit: impl FnMut(Object) -> Result<(), BadLine>,
) -> Result<Option<Event>, BadLine> {
    let mut has_more = false;
    while let Some(token) = objects.peek_token()? {
        if token == b'[' {
            objects.elements(|element| emit(unwrapped(element)))?;
            continue;
        }

        let start = objects.position();
        let mut has_items = false;
        has_more = false;
        objects.members(|objects, name| {
            has_items |= name == "Items" || name == "Item";
            match name.as_str() {
                "Items" => objects.elements(&mut emit),
                "Item" => emit(objects.value()?),
                "LastEvaluatedKey" | "NextToken" => {
                    has_more |= !matches!(objects.value()?.text.get(), "null" | "{}");
                    Ok(())
                }
                _ => objects.value().map(drop),
            }
        })?;

        if !has_items {
            return Err(start.bad("the object has no \"Items\" or \"Item\"; expected the output of `aws dynamodb scan`, or a data file of a full (not incremental) export to S3"));
        }
    }

    let warning = "the export is incomplete; run `aws dynamodb scan` without --max-items, --limit and --no-paginate";
    Ok(has_more.then(|| Event::Warning(warning.to_owned())))
}

/// Returns the item in an array element, which is the item itself (`--query Items`) or a line of an
/// export (`jq --slurp`).
fn unwrapped(mut element: Object) -> Object {
    let item: Option<Box<RawValue>> = Fields::parse(element.text.get())
        .ok()
        .filter(|fields| fields.0.len() == 1)
        .and_then(|fields| fields.required("Item").ok());

    // An attribute can also be named `Item`.
    if let Some(item) = item.filter(|item| attribute(item.get(), 0).is_err()) {
        element.text = item;
    }
    element
}

/// Converts an item or a map, which is inside `depth` lists and maps, to plain JSON.
pub(in crate::batch) fn plain(item: &str, depth: usize) -> Result<String, String> {
    let mut members = Vec::new();
    for (name, typed) in Fields::parse(item)?.0 {
        let value = attribute(typed, depth + 1)
            .map_err(|message| format!("{:?}: {message}", excerpt(&name)))?;
        members.push(format!("{}:{value}", quoted(&name)));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

/// Converts a typed value such as `{"N": "5"}`.
fn attribute(typed: &str, depth: usize) -> Result<String, String> {
    if depth > DEPTH_MAX {
        return Err(format!("the item nests deeper than {DEPTH_MAX} lists and maps"));
    }

    let fields = Fields::parse(typed).unwrap_or_default();
    let [(kind, value)] = fields.0.as_slice() else {
        return Err(format!(
            "expected a typed value such as {{\"S\": \"text\"}}, found {}",
            excerpt(typed)
        ));
    };
    match kind.as_str() {
        "M" => plain(value, depth),
        "L" => array(value, |element| attribute(element, depth + 1)),
        "SS" | "NS" | "BS" => array(value, |element| scalar(&kind[..1], element)),
        _ => scalar(kind, value),
    }
}

fn array(text: &str, convert: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let elements: Vec<&RawValue> = serde_json::from_str(text)
        .map_err(|_| format!("expected an array, found {}", excerpt(text)))?;
    let converted: Result<Vec<_>, _> =
        elements.iter().map(|element| convert(element.get())).collect();
    Ok(format!("[{}]", converted?.join(",")))
}

fn scalar(kind: &str, value: &str) -> Result<String, String> {
    let digits = value.trim_matches('"');
    match kind {
        "S" | "B" if value.starts_with('"') => Ok(value.to_owned()),
        "N" if is_number(digits) => Ok(digits.to_owned()),
        "BOOL" if matches!(value, "true" | "false") => Ok(value.to_owned()),
        "NULL" if value == "true" => Ok("null".to_owned()),
        _ => {
            Err(format!("cannot read {} as the DynamoDB type {:?}", excerpt(value), excerpt(kind)))
        }
    }
}
