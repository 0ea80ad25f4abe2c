//! Reads the exports of other stores. This module has what their formats share.

pub(super) mod consul;
pub(super) mod dynamodb;
pub(super) mod etcd;
pub(super) mod firestore;
pub(super) mod mongo;
pub(super) mod redis;
pub(super) mod wrangler;

use std::io::Read;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::entry::{Content, Entry};
use super::event::{BadLine, Event, Position, Sink};
use super::fields::Fields;
use super::hints;
use super::objects::{Object, Objects};
use super::options::InputOptions;

/// Maximum nesting depth, which is also a node's limit.
const DEPTH_MAX: usize = 128;

/// A decoded key of another store.
struct ExportedKey {
    key: String,
    content: Content,
    /// Seconds until the key expires. Zero or less means that it has expired.
    seconds_left: Option<i64>,
    /// Describes data of the key that kvstore cannot store.
    warnings: Vec<String>,
}

impl ExportedKey {
    fn new(key: String, content: Content) -> Self {
        Self { key, content, seconds_left: None, warnings: Vec::new() }
    }

    /// In a `--key` template, `{key}` is the decoded key, and other names are fields of `record`.
    fn into_entry(self, record: &str, options: &InputOptions) -> Result<Entry, String> {
        let key = match &options.key {
            None => self.key,
            Some(template) => template.render(|name| match name {
                "key" => Ok(self.key.clone()),
                _ => Fields::parse(record)?.key_part(name),
            })?,
        };
        let ttl = self.seconds_left.map(|seconds| {
            u32::try_from(seconds).map_err(|_| {
                format!("the key expires in {seconds} seconds, but the maximum is {}; is the time in milliseconds?", u32::MAX)
            })
        });
        Ok(Entry { key, content: self.content, ttl: ttl.transpose()? })
    }
}

/// Sends the events for `record`, given the result of decoding it.
fn emit(
    record: &Object,
    decoded: Result<ExportedKey, String>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    emit_at(record.position(), record.text.get(), decoded, options, sink)
}

/// Like [`emit`], for a record that was streamed.
fn emit_at(
    position: Position,
    record: &str,
    decoded: Result<ExportedKey, String>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    match &decoded {
        Ok(ExportedKey { seconds_left: Some(..=0), .. }) => return sink(Event::Expired),
        Ok(key) => {
            for warning in &key.warnings {
                sink(Event::Warning(warning.clone()))?;
            }
        }
        Err(_) => {}
    }
    sink(Event::record(position, decoded.and_then(|key| key.into_entry(record, options))))
}

/// Reads objects that map keys to documents.
pub(super) fn read_map(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    while objects.peek_token()?.is_some() {
        read_level(objects, "", options.depth.unwrap_or(1), options, sink)?;
    }
    Ok(())
}

/// Reads an object whose keys start with `prefix`, and have up to `depth` further segments.
fn read_level<R: Read>(
    objects: &mut Objects<R>,
    prefix: &str,
    depth: u8,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    objects.members(|objects, name| {
        if name == firestore::COLLECTIONS {
            sink(Event::Warning(hints::FIRESTORE.to_owned()))?;
        }
        if depth > 1 && objects.peek_token()? == Some(b'{') {
            return read_level(objects, &format!("{prefix}{name}/"), depth - 1, options, sink);
        }

        let value = objects.value()?;
        let content = Content::Json(value.text.get().to_owned());
        emit(&value, Ok(ExportedKey::new(format!("{prefix}{name}"), content)), options, sink)
    })
}

/// Returns an untyped value as a document if it is JSON, and otherwise as raw bytes. In both cases,
/// a read returns exactly `bytes`.
fn content(bytes: Vec<u8>) -> Content {
    match String::from_utf8(bytes) {
        // Unlike `IgnoredAny`, `Value` limits the nesting depth, as a node does.
        Ok(text) if serde_json::from_str::<serde_json::Value>(&text).is_ok() => Content::Json(text),
        Ok(text) => Content::Raw(text.into()),
        Err(error) => Content::Raw(error.into_bytes().into()),
    }
}

/// Decodes the base64 field `name`, which may have line breaks. An absent or null field is empty.
fn base64_field(fields: &Fields<'_>, name: &str) -> Result<Vec<u8>, String> {
    let mut text = fields.optional::<String>(name)?.unwrap_or_default();
    text.retain(|character| !matches!(character, '\r' | '\n'));
    BASE64.decode(text).map_err(|error| format!("{name:?} is not base64: {error}"))
}
