//! Reads the JSON object in `SPRING_APPLICATION_JSON` into entries.

use serde_json::Value;

use super::yaml::{Entry, RawValue};

/// Parses a JSON object into entries. Fails if `text` is not valid JSON or not an object.
pub(super) fn parse(text: &str) -> Result<Vec<Entry>, String> {
    // `serde_json` limits the nesting depth, which bounds the recursion in `flatten`.
    let value: Value =
        serde_json::from_str(text).map_err(|error| format!("is not valid JSON: {error}"))?;
    if !value.is_object() {
        return Err("is not a JSON object".to_owned());
    }
    let mut entries = Vec::new();
    flatten(&value, "", &mut entries);
    Ok(entries)
}

fn flatten(value: &Value, path: &str, entries: &mut Vec<Entry>) {
    let given = match value {
        Value::Object(members) if !members.is_empty() => {
            for (key, value) in members {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                flatten(value, &path, entries);
            }
            return;
        }
        Value::Null | Value::Object(_) => RawValue::Nothing,
        Value::Array(items) if items.iter().any(|item| item.is_array() || item.is_object()) => {
            RawValue::Nested
        }
        Value::Array(items) => RawValue::List(items.iter().map(plain).collect()),
        other => RawValue::Text(plain(other)),
    };
    entries.push(Entry { path: path.to_owned(), line: 1, value: given });
}

/// Returns a scalar value as text.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn object_is_flattened_into_dotted_paths() {
        let entries = parse(r#"{"a": {"b.c": 1, "d": ["x", 2]}, "e": true, "f": null}"#);
        let texts: Vec<_> = entries
            .expect("an object")
            .into_iter()
            .map(|entry| (entry.path, entry.value.text().unwrap_or_default()))
            .collect();
        let expected = [("a.b.c", "1"), ("a.d", "x,2"), ("e", "true"), ("f", "")];
        assert_eq!(texts, expected.map(|(path, text)| (path.to_owned(), text.to_owned())));
        assert!(parse("[1]").is_err() && parse("{").is_err() && parse("").is_err());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "([a-b{}\\[\\]:,\"1 ]){0,40}") {
            let _ = parse(&text);
        }
    }
}
