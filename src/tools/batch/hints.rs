//! Suggests the options for input that does not consist of native entries. A hint never picks a key
//! field, because only the user knows which field is unique.

use std::io;

use kvstore_core::text::InvalidText;
use serde::de::IgnoredAny;

use super::fields::Fields;
use super::foreign::firestore::COLLECTIONS;
use super::options::MAP_DEPTH_MAX;
use crate::output::count;

const EXPECTED: &str = r#"expected an object such as {"key": "k", "value": 1}"#;

pub(super) const FIRESTORE: &str = "if the file comes from Firestore, use --from firestore, which stores each document under its own key";

/// Maximum number of field or column names in a message.
const NAMES_MAX: usize = 12;

/// Maximum number of characters of input that a message quotes.
const EXCERPT_CHARACTERS: usize = 120;

/// Returns the error message for a line that does not begin with an object. Only the first line can
/// be a CSV header.
pub(super) fn no_object(line: &str, is_first: bool) -> String {
    if let Some((_, value)) = line.split_once('\t')
        && (value.starts_with("raw:")
            || value.starts_with("text:")
            || serde_json::from_str::<IgnoredAny>(value).is_ok())
    {
        return format!(
            "{EXPECTED}; this is a text listing, use `kvstore scan` to export keys for `batch`"
        );
    }
    if let Some(message) = comment(line) {
        return message;
    }
    if is_first && line.trim_start_matches('"').starts_with("key") && line.contains([',', ';']) {
        return format!(
            "{EXPECTED}; if kvstore exported this table, add --from kvstore-csv; for other CSV, name its key column with --key COLUMN"
        );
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

/// Returns the error message for input that cannot be read or decoded.
pub(super) fn unreadable(error: &io::Error) -> String {
    match InvalidText::of(error) {
        Some(cause) => format!("{cause}; name its encoding with --encoding, or save it as UTF-8"),
        None => format!("cannot be read: {error}"),
    }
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
    if let Some(mut hint) = nested_records(&fields) {
        if fields.0.iter().any(|(_, text)| !text.starts_with(['{', '['])) {
            hint.push_str("; if each object is one record, use --key FIELD instead");
        }
        return hint;
    }

    // As a map, a wrapper would store all of its records under one key.
    let is_wrapper = |path: &String| {
        let is_dominant = fields.get(path).is_some_and(|array| 2 * array.len() > object.len());
        is_dominant || (fields.0.len() <= NAMES_MAX && !path.contains('.'))
    };
    if let Some(path) = record_path(&fields).filter(is_wrapper) {
        return format!(
            "if the records are in {path:?}, use --records {path:?} --key FIELD; if the object is one record, use only --key FIELD (it has {})",
            fields.names()
        );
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

    match record_path(fields) {
        Some(path) => Some(format!("; if the records are in {path:?}, add --records {path:?}")),
        None => nested_records(fields).map(|hint| format!("; {hint}")),
    }
}

/// Suggests the options for an object that mostly consists of collections, which map ids to records.
/// Plain `--from map` would store each collection as one document.
fn nested_records(fields: &Fields<'_>) -> Option<String> {
    if fields.get(COLLECTIONS).is_some() {
        return Some(FIRESTORE.to_owned());
    }

    let mut level = fields.0.clone();
    let mut depth = 1;
    while depth < MAP_DEPTH_MAX && is_mostly_collections(&level) {
        level = level.into_iter().flat_map(|(key, text)| children(key, text)).collect();
        depth += 1;
    }

    let (example, _) = level.iter().max_by_key(|(_, text)| text.len()).filter(|_| depth > 1)?;
    Some(format!(
        "the records are nested; --from map --depth {depth} stores {} such as {:?}",
        count(level.len() as u64, "key", "keys"),
        excerpt(example)
    ))
}

/// True if more than half of the bytes are in objects whose members are all objects.
fn is_mostly_collections(level: &[(String, &str)]) -> bool {
    let is_collection = |text: &&str| {
        let members = Fields::parse(text).unwrap_or_default().0;
        !members.is_empty() && members.iter().all(|(_, member)| member.starts_with('{'))
    };

    let texts = || level.iter().map(|(_, text)| *text);
    2 * texts().filter(is_collection).map(str::len).sum::<usize>() > texts().map(str::len).sum()
}

/// Returns the entries into which one more level of `--depth` divides an entry.
fn children(key: String, text: &str) -> Vec<(String, &str)> {
    match Fields::parse(text) {
        Ok(fields) => {
            fields.0.into_iter().map(|(name, text)| (format!("{key}/{name}"), text)).collect()
        }
        Err(_) => vec![(key, text)],
    }
}

/// Returns the dotted path of an array of objects in the first two levels.
fn record_path(fields: &Fields<'_>) -> Option<String> {
    record_array(fields).or_else(|| {
        fields.0.iter().find_map(|(name, text)| {
            Some(format!("{name}.{}", record_array(&Fields::parse(text).ok()?)?))
        })
    })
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
