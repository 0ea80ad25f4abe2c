//! Reads native entries, which are the JSON objects that kvstore itself exports.
//!
//! Entries are exported in two formats: the CLI writes the document itself, and REST writes a
//! string that contains JSON text. The `version` field distinguishes them, because it is a string
//! in REST output and a number in CLI output.
//!
//! | object | stores |
//! |---|---|
//! | `key` and `value` | the document `value`, byte for byte |
//! | `key`, `value`, a string `version` | `value`, as [`Decoder`] decodes it |
//! | `key`, `value` and `text` | the JSON text in `text` if both are the same document; otherwise `value`, which the user has edited |
//! | `key` and `text`, `key` and `raw` | the JSON text in `text`; the base64-decoded bytes of `raw` |
//! | `key` and `rawText` | the UTF-8 bytes of `rawText`, as a raw value |
//! | only an array `items` and page tokens | each of its objects (a range page or a batch-get response) |
//! | no `key`, only strings, and nothing else in the input | each key with its JSON text (the body of `POST /api/v1/kv/batch`) |

use std::collections::BTreeMap;
use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use kvstore_api::timestamp_hint;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Error, Number};

use super::event::{BadLine, Event, Sink};
use super::hints;
use super::objects::Objects;
use super::options::{InputOptions, Values};
use super::rest_values::Decoder;
use crate::document::compact;

/// The fields of a range page. An object with other fields is a user's record, such as an order
/// with its `items`.
const PAGE_FIELDS: [&str; 6] =
    ["items", "prefixes", "nextPageToken", "next_page_token", "watchToken", "watch_token"];

/// A key with its value.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) content: Content,
    pub(super) ttl: Option<u32>,
}

impl Entry {
    /// Returns the size of the key and the value.
    pub(super) fn bytes(&self) -> usize {
        let value_bytes = match &self.content {
            Content::Json(text) => text.len(),
            Content::Raw(bytes) => bytes.len(),
        };
        self.key.len() + value_bytes
    }
}

/// An entry as it appears in the input.
#[derive(Debug, PartialEq)]
pub(super) struct NativeEntry {
    pub(super) entry: Entry,
    /// True if the content is the `value` field of REST output, which is not decoded yet.
    pub(super) has_rest_value: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content {
    Json(String),
    Raw(Bytes),
}

/// The detected format of an input object, with its entries.
#[derive(Debug, PartialEq)]
enum EntryFormat {
    Entry(NativeEntry),
    Page {
        items: Vec<Result<NativeEntry, String>>,
        /// True if the page is not the last one of its range read.
        more: bool,
    },
    /// A map from keys to JSON text. This format is accepted only if the map is the sole object in
    /// the input, because a record that lacks its `key` field can look like such a map.
    Map(Vec<NativeEntry>),
}

/// The reason why an object cannot be stored.
#[derive(Debug, PartialEq)]
pub(super) struct InvalidEntry {
    /// Line and column within the object, 1-based.
    pub(super) at: Option<(usize, usize)>,
    pub(super) message: String,
}

impl From<String> for InvalidEntry {
    fn from(message: String) -> Self {
        Self { at: None, message }
    }
}

impl From<Error> for InvalidEntry {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
        Self { at: Some((error.line(), error.column())), message: text.to_owned() }
    }
}

/// An object with a `key` field. The value is borrowed unparsed to preserve its exact bytes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    key: String,
    #[serde(default, borrow, deserialize_with = "given")]
    value: Option<&'a RawValue>,
    #[serde(default)]
    text: Option<String>,
    #[serde(default)]
    raw: Option<String>,
    #[serde(default, rename = "rawText")]
    raw_text: Option<String>,
    #[serde(default)]
    ttl: Option<Number>,
    #[serde(default, borrow)]
    version: Option<&'a RawValue>,
    #[serde(default)]
    lease: Option<IgnoredAny>,
}

/// Deserializes a JSON field as `Some` even if its value is `null`, so that `None` means that the
/// field is absent.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// Reads all objects of the input. Leased keys are invalid without `--lease-ttl`.
pub(super) fn read_all(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    let mut decoder = Decoder::new(options.values);
    let result = read_objects(objects, options, &mut decoder, sink);

    // The entries before a syntax error are stored too.
    decoder.finish(sink).and(result)
}

fn read_objects(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    decoder: &mut Decoder,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    // With values=json, the body of a REST batch needs `--from map`.
    let accepts_map = options.values != Some(Values::Json);
    let (mut is_first, mut is_incomplete) = (true, false);
    while let Some(object) = objects.next()? {
        let entries = match read(object.text.get(), object.in_array, options.lease_ttl) {
            Ok(EntryFormat::Entry(entry)) => Ok(vec![Ok(entry)]),
            Ok(EntryFormat::Page { items, more }) => {
                is_incomplete = more;
                Ok(items)
            }
            Ok(EntryFormat::Map(entries))
                if accepts_map && is_first && objects.peek_token()?.is_none() =>
            {
                Ok(entries.into_iter().map(Ok).collect())
            }
            Ok(EntryFormat::Map(_)) => Err(hints::no_key(object.text.get()).into()),
            Err(invalid) => Err(invalid),
        };
        is_first = false;

        match entries {
            Ok(entries) => {
                for entry in entries {
                    match entry {
                        Ok(entry) => decoder.entry(object.position(), entry, sink)?,
                        Err(message) => {
                            decoder.event(Event::Invalid(object.bad(None, &message)), sink)?;
                        }
                    }
                }
            }
            Err(InvalidEntry { at, message }) => {
                decoder.event(Event::Invalid(object.bad(at, &message)), sink)?;
            }
        }
    }

    if is_incomplete {
        let warning = "more keys follow the page that was read; `kvstore scan` and /api/v1/kv/scan export all keys";
        sink(Event::Warning(warning.to_owned()))?;
    }
    Ok(())
}

/// Reads `object`, which is the text of a JSON object.
fn read(object: &str, in_array: bool, lease_ttl: Option<u32>) -> Result<EntryFormat, InvalidEntry> {
    let error = match serde_json::from_str::<Line<'_>>(object) {
        Ok(line) => return Ok(EntryFormat::Entry(line.entry(lease_ttl)?)),
        Err(error) => error,
    };

    let members: BTreeMap<String, &RawValue> = serde_json::from_str(object)?;
    let member = |name: &str| members.get(name).map(|value| value.get());
    if member("key").is_some() {
        let mut invalid = InvalidEntry::from(error);
        if invalid.message.starts_with("unknown field") {
            invalid.message = format!("{}; {}", invalid.message, hints::options_for(object));
        }
        return Err(invalid);
    }

    if let Some(items) = member("items").filter(|items| items.starts_with('['))
        && members.keys().all(|name| PAGE_FIELDS.contains(&name.as_str()))
    {
        let items: Vec<&RawValue> = serde_json::from_str(items)?;
        let more = member("nextPageToken")
            .or_else(|| member("next_page_token"))
            .is_some_and(|token| token.len() > "\"\"".len() && token != "null");
        return Ok(EntryFormat::Page {
            items: items.into_iter().map(|object| item(object, lease_ttl)).collect(),
            more,
        });
    }

    if let (Some(_), Some(message), Some(_)) =
        (member("code"), member("message"), member("details"))
    {
        return Err(format!("this is an error response from a node: {message}").into());
    }

    if in_array || members.is_empty() {
        return Err(hints::no_key(object).into());
    }
    let entries = members.into_iter().map(|(key, value)| {
        let text: String = serde_json::from_str(value.get())?;
        serde_json::from_str::<IgnoredAny>(&text)?;
        let entry = Entry { key, content: Content::Json(text), ttl: None };
        Ok(NativeEntry { entry, has_rest_value: false })
    });
    match entries.collect::<Result<_, Error>>() {
        Ok(entries) => Ok(EntryFormat::Map(entries)),
        Err(_) => Err(hints::no_key(object).into()),
    }
}

/// Parses one element of the `items` array in a range page or batch-get response.
fn item(object: &RawValue, lease_ttl: Option<u32>) -> Result<NativeEntry, String> {
    let line: Line<'_> = serde_json::from_str(object.get())
        .map_err(|error| format!("an object in \"items\" cannot be read: {error}"))?;
    let key = line.key.clone();
    line.entry(lease_ttl).map_err(|wrong| format!("the item {key:?}: {wrong}"))
}

/// Parses one entry in the CLI's format.
pub(super) fn parse_line(object: &str, lease_ttl: Option<u32>) -> Result<Entry, String> {
    let line: Line<'_> =
        serde_json::from_str(object).map_err(|error| InvalidEntry::from(error).message)?;
    Ok(line.entry(lease_ttl)?.entry)
}

impl Line<'_> {
    fn entry(mut self, lease_ttl: Option<u32>) -> Result<NativeEntry, String> {
        if let Some(text) = &self.raw_text
            && self.raw.replace(BASE64.encode(text)).is_some()
        {
            return Err("\"rawText\" cannot be combined with \"raw\"".to_owned());
        }

        let mut ttl = self.ttl.as_ref().map(seconds).transpose()?;
        if self.lease.is_some() {
            ttl = Some(lease_ttl.or(ttl).ok_or_else(|| format!("the key {:?} has a lease, which cannot be imported; give such keys a TTL with --lease-ttl, or leave them out with --skip-invalid", self.key))?);
        }

        let of_rest = self.version.is_some_and(|version| version.get().starts_with('"'));
        let has_rest_value = of_rest && self.text.is_none() && self.raw.is_none();
        // Some programs write `null` for each JSON field that is not set.
        let unset =
            |value: &str| value == "null" && !has_rest_value && (of_rest || self.raw.is_some());
        let value = self.value.map(RawValue::get).filter(|value| !unset(value));

        let content = match (value, self.text, self.raw) {
            (Some(value), None, None) => Content::Json(value.to_owned()),
            (value, Some(text), None) => {
                serde_json::from_str::<IgnoredAny>(&text)
                    .map_err(|error| format!("\"text\" is not JSON: {error}"))?;
                match value {
                    Some(value) if compact(value) != compact(&text) => {
                        if value == "null" {
                            return Err(
                                "\"value\" is null and \"text\" is not; leave out one of them"
                                    .to_owned(),
                            );
                        }
                        Content::Json(value.to_owned())
                    }
                    _ => Content::Json(text),
                }
            }
            (None, None, Some(raw)) => {
                let bytes = BASE64.decode(raw);
                Content::Raw(
                    bytes.map_err(|error| format!("\"raw\" is not base64: {error}"))?.into(),
                )
            }
            (None, None, None) => {
                return Err(
                    "there is no value; expected one of \"value\", \"text\" and \"raw\"".to_owned()
                );
            }
            _ => return Err("\"raw\" cannot be combined with \"value\" or \"text\"".to_owned()),
        };
        Ok(NativeEntry { entry: Entry { key: self.key, content, ttl }, has_rest_value })
    }
}

/// Parses a TTL. Accepts `60.0`, because some programs write integers that way.
fn seconds(ttl: &Number) -> Result<u32, String> {
    let whole = ttl.as_u64().or_else(|| {
        let text = ttl.to_string();
        text.strip_suffix(".0").and_then(|whole| whole.parse().ok())
    });
    whole.and_then(|seconds| u32::try_from(seconds).ok()).filter(|seconds| *seconds > 0).ok_or_else(
        || {
            let (max, hint) = (u32::MAX, timestamp_hint(&ttl.to_string()));
            format!("ttl is {ttl}; expected a whole number of seconds from 1 to {max}{hint}")
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(key: &str, text: &str, ttl: Option<u32>) -> NativeEntry {
        let entry = Entry { key: key.to_owned(), content: Content::Json(text.to_owned()), ttl };
        NativeEntry { entry, has_rest_value: false }
    }

    #[test]
    fn a_value_keeps_its_bytes() {
        for (object, entry) in [
            (
                r#"{"key":"k","value": { "b":1.0,  "a":[1e2] } }"#,
                json("k", r#"{ "b":1.0,  "a":[1e2] }"#, None),
            ),
            (r#"{"value":null,"key":"\u00e9","ttl":5,"version":12}"#, json("é", "null", Some(5))),
            (r#"{"key":"k","text":"[1,\n2] "}"#, json("k", "[1,\n2] ", None)),
            (r#"{"key":"k","value":[1,2],"text":"[1,\n2] "}"#, json("k", "[1,\n2] ", None)),
            (r#"{"key":"k","value":[1,3],"text":"[1,\n2] "}"#, json("k", "[1,3]", None)),
            (
                r#"{"key":"k","value":1,"text":null,"raw":null,"ttl":60.0}"#,
                json("k", "1", Some(60)),
            ),
        ] {
            assert_eq!(read(object, false, None), Ok(EntryFormat::Entry(entry)), "{object}");
        }
        for object in [r#"{"key":"k","raw":"AP8="}"#, r#"{"key":"k","raw":"AP8=","value":null}"#] {
            let content = Content::Raw(Bytes::from_static(&[0, 255]));
            let entry = Entry { key: "k".to_owned(), content, ttl: None };
            let entry = NativeEntry { entry, has_rest_value: false };
            assert_eq!(read(object, false, None), Ok(EntryFormat::Entry(entry)));
        }
    }

    #[test]
    fn pages_and_maps_hold_entries() {
        let page = r#"{"items":[{"key":"a","version":"1","value":"[1]"},{"key":"b","value":"x","version":2}],"nextPageToken":"t"}"#;
        let rest = NativeEntry { has_rest_value: true, ..json("a", "\"[1]\"", None) };
        let items = vec![Ok(rest), Ok(json("b", "\"x\"", None))];
        assert_eq!(read(page, false, None), Ok(EntryFormat::Page { items, more: true }));
        let last = EntryFormat::Page { items: Vec::new(), more: false };
        assert_eq!(read(r#"{"items":[],"nextPageToken":""}"#, false, None).as_ref(), Ok(&last));
        assert_eq!(read(r#"{"items":[]}"#, false, None), Ok(last));
        let invalid = format!("{:?}", read(r#"{"items":[{"key":"k"}]}"#, false, None));
        assert!(invalid.contains(r#"Err("the item \"k\": there is no value"#), "{invalid}");
        let map = vec![json("items", "[1]", None), json("k", "{ }", None)];
        assert_eq!(read(r#"{"k":"{ }","items":"[1]"}"#, false, None), Ok(EntryFormat::Map(map)));
    }

    #[test]
    fn invalid_objects_report_the_reason() {
        for (object, why) in [
            (r#"{"key":"k","vlaue":1}"#, "unknown field `vlaue`"),
            (r#"{"value":1}"#, "there is no \"key\""),
            (r#"{"name":"John","age":"5"}"#, "--key FIELD"),
            (r#"{"user/1":{"name":"John"}}"#, "--from map"),
            (
                r#"{"code":5,"message":"no such path","details":[]}"#,
                "response from a node: \"no such path\"",
            ),
            (r#"{"key":"k","value":1,"lease":"7"}"#, "--lease-ttl"),
            (r#"{"key":"k"}"#, "there is no value"),
            (r#"{"key":"k","value":1,"raw":"AA=="}"#, "cannot be combined"),
            (r#"{"key":"k","value":null,"text":"1"}"#, "leave out"),
            (r#"{"key":"k","text":"{"}"#, "\"text\" is not JSON"),
            (r#"{"key":"k","value":12,"text":"1 2"}"#, "\"text\" is not JSON"),
            (r#"{"key":"k","raw":"*"}"#, "\"raw\" is not base64"),
            (r#"{"key":"k","value":1,"ttl":0}"#, "ttl is 0"),
            (r#"{"key":"k","value":1,"ttl":-1}"#, "ttl is -1"),
            (r#"{"key":"k","value":1,"ttl":1.5}"#, "ttl is 1.5"),
            (r#"{"key":"k","value":1,"ttl":1900000000000}"#, "Unix time in milliseconds"),
            (r#"{"id":1,"items":[]}"#, "--key FIELD"),
            (r#"{"id":1,"items":[{"key":"size","value":4}]}"#, "--key FIELD"),
        ] {
            let wrong = read(object, false, None).expect_err(object);
            assert!(wrong.message.contains(why), "{object}: {}", wrong.message);
        }
    }
}
