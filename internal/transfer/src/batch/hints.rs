//! Suggests the options for input that does not consist of native entries. A hint never picks a key
//! field, because only the user knows which field is unique.

use serde::de::IgnoredAny;

use super::fields::Fields;

const EXPECTED: &str = r#"expected an object such as {"key": "k", "value": 1}"#;

/// Maximum number of field or column names in a message.
const NAMES_MAX: usize = 12;

/// Maximum number of characters of input that a message quotes.
const EXCERPT_CHARACTERS: usize = 120;

/// Returns the error message for a line that does not begin with an object. Only the first line can
/// be a CSV header.
pub(super) fn no_object(line: &str, is_first: bool) -> String {
    if let Some((_, value)) = line.split_once('\t')
        && (value.starts_with("raw:") || serde_json::from_str::<IgnoredAny>(value).is_ok())
    {
        return format!(
            "{EXPECTED}; this is a text listing, use `kvstore scan` to export keys for `batch`"
        );
    }
    if let Some(message) = comment(line) {
        return message;
    }
    if is_first && line.contains([',', ';', '\t', '|']) {
        return format!("{EXPECTED}; to import CSV, name its key column with --key COLUMN");
    }
    format!("{EXPECTED}, found {:?}", excerpt(line))
}

/// Returns the error message for `text` if it begins with a comment.
pub(super) fn comment(text: &str) -> Option<String> {
    // `#id,name` is more likely a CSV header.
    let is_header = !text.contains(' ') && text.contains([',', ';', '\t', '|']);
    let is_comment =
        text.starts_with("//") || text.starts_with("/*") || (text.starts_with('#') && !is_header);
    is_comment.then(|| format!("JSON does not allow comments; remove {:?}", excerpt(text)))
}

/// Returns the error message for a record without a key.
pub(super) fn no_key(object: &str) -> String {
    format!("there is no \"key\"; {}", options_for(object))
}

/// Suggests the options with which `object` can be imported.
pub(super) fn options_for(object: &str) -> String {
    let fields = Fields::parse(object).unwrap_or_default();
    let signatures: [(&str, &[&str]); 10] = [
        ("etcd", &["header", "kvs"]),
        ("etcd", &["granted-ttl"]),
        ("consul", &["key", "flags", "value"]),
        ("redis-dump", &["db", "key", "type"]),
        ("wrangler", &["key", "expiration"]),
        ("wrangler", &["key", "expiration_ttl"]),
        ("wrangler", &["key", "base64"]),
        ("mongoexport", &["_id"]),
        ("dynamodb", &["Items", "Count"]),
        ("dynamodb", &["Item"]),
    ];
    let has_all = |names: &[&str]| names.iter().all(|name| fields.get(name).is_some());
    if let Some((format, _)) = signatures.iter().find(|(_, names)| has_all(names)) {
        return format!("if the file comes from {format}, add --from {format}");
    }
    format!(
        "use --key FIELD to store whole records (this one has {}), or --from map if the field names are the keys",
        fields.names()
    )
}

/// Suggests the option for an object that is not a record, but contains records.
pub(super) fn wrapped_records(fields: &Fields<'_>) -> Option<String> {
    if fields.get("Item").or_else(|| fields.get("ScannedCount")).is_some() {
        return Some("; if the file comes from DynamoDB, add --from dynamodb".to_owned());
    }

    let path = record_array(fields).or_else(|| {
        fields.0.iter().find_map(|(name, text)| {
            Some(format!("{name}.{}", record_array(&Fields::parse(text).ok()?)?))
        })
    })?;
    Some(format!("; if the records are in {path:?}, add --records {path:?}"))
}

/// Returns the name of a field that holds an array of objects.
fn record_array(fields: &Fields<'_>) -> Option<String> {
    let has_objects =
        |text: &str| text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'));
    fields.0.iter().find(|field| has_objects(field.1)).map(|field| field.0.clone())
}

/// Shows the template syntax if the unknown key field `name` looks like a list of fields.
pub(super) fn key_template(name: &str) -> Option<String> {
    let fields: Vec<_> = name
        .split([',', ';', '\t', '|', '+'])
        .map(|field| format!("{{{}}}", field.trim()))
        .collect();
    (fields.len() > 1).then(|| format!("; to combine fields, use --key '{}'", fields.join("/")))
}

/// Lists field or column names.
pub(super) fn names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let mut shown: Vec<_> =
        names.by_ref().take(NAMES_MAX).map(|name| format!("{:?}", excerpt(name))).collect();
    shown.extend(names.next().map(|_| "...".to_owned()));
    if shown.is_empty() { "no fields".to_owned() } else { shown.join(", ") }
}

/// Shortens `text` for a message.
pub(super) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARACTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}
