//! Reads Cloudflare Workers KV data: the array that `wrangler kv bulk put` accepts, or the map that
//! `wrangler kv bulk get` prints.

use std::io::Read;

use kvstore_storage::util::time::{Clock as _, SystemClock};

use super::{ExportedKey, base64_field, content, emit};
use crate::batch::event::{BadLine, Sink};
use crate::batch::fields::Fields;
use crate::batch::hints::excerpt;
use crate::batch::objects::Objects;
use crate::batch::options::InputOptions;

/// The fields of a `bulk put` record.
const FIELDS: [&str; 6] = ["key", "value", "base64", "expiration", "expiration_ttl", "metadata"];

/// A Unix time in 2001. A smaller `expiration` is a duration or a placeholder, not a past time.
const EXPIRATION_MIN: i64 = 1_000_000_000;

pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    while let Some(token) = objects.peek_token()? {
        match token {
            b'{' => read_bulk_get(objects, options, sink)?,
            // `bulk get` prints this line after the map.
            b'S' => objects.literal("Success!")?,
            _ => objects.elements(|record| {
                let fields = Fields::parse(record.text.get());
                let decoded = fields.and_then(|fields| decode(fields.key_part("key")?, &fields));
                emit(&record, decoded, options, sink)
            })?,
        }
    }
    Ok(())
}

fn read_bulk_get(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    let (start, mut has_key, mut has_value) = (objects.position(), false, false);
    objects.members(|objects, name| {
        // A `bulk put` record outside an array must not be misread as a map of two keys.
        has_key |= name == "key";
        has_value |= name == "value";
        if has_key && has_value {
            return Err(start.bad("records with \"key\" and \"value\" must be in an array"));
        }
        let value = objects.value()?;
        emit(&value, decode_member(name, value.text.get()), options, sink)
    })
}

/// Decodes a result of `bulk get`, which is the value itself or an object with a `value` field.
fn decode_member(key: String, value: &str) -> Result<ExportedKey, String> {
    let fields = Fields::parse(value).unwrap_or_else(|_| Fields(vec![("value".to_owned(), value)]));
    if fields.get("value") == Some("null") {
        return Err(format!(
            "wrangler did not find the key {:?}; it was deleted, or `bulk get` ran without --remote",
            excerpt(&key)
        ));
    }
    let mut decoded = decode(key, &fields)?;
    if decoded.seconds_left.is_none() {
        let warning =
            "`wrangler kv bulk get` exports no expiry times, so keys expire only with --ttl";
        decoded.warnings.push(warning.to_owned());
    }
    if fields.required::<String>("value")?.contains(char::REPLACEMENT_CHARACTER) {
        decoded.warnings.push(format!(
            "the value of {:?} contains U+FFFD and may be corrupt, because `bulk get` exports only text; copy binary values with `wrangler kv key get`",
            excerpt(&decoded.key)
        ));
    }
    Ok(decoded)
}

fn decode(key: String, fields: &Fields<'_>) -> Result<ExportedKey, String> {
    let mut bytes = fields.required::<String>("value")?.into_bytes();
    if fields.optional::<bool>("base64")? == Some(true) {
        bytes = base64_field(fields, "value")?;
    }
    let mut warnings = Vec::new();
    if fields.get("metadata").is_some_and(|metadata| metadata != "null") {
        warnings.push("some keys have Workers KV metadata, which is not imported".to_owned());
    }
    for (name, _) in fields.0.iter().filter(|(name, _)| !FIELDS.contains(&name.as_str())) {
        warnings.push(format!(
            "the field {:?} is not imported; wrangler's fields are {}",
            excerpt(name),
            FIELDS.join(", ")
        ));
    }
    Ok(ExportedKey { key, content: content(bytes), seconds_left: seconds_left(fields)?, warnings })
}

/// Returns the seconds until a key expires. As in Workers KV, the relative time takes precedence.
fn seconds_left(fields: &Fields<'_>) -> Result<Option<i64>, String> {
    let now = (SystemClock.now().as_millis() / 1_000).cast_signed();
    match (fields.optional::<i64>("expiration_ttl")?, fields.optional::<i64>("expiration")?) {
        (Some(ttl @ ..=0), _) => Err(format!(
            "\"expiration_ttl\" is {ttl}; expected at least 1, or no such field if the key does not expire"
        )),
        (None, Some(at @ ..EXPIRATION_MIN)) => Err(format!(
            "\"expiration\" is {at}; expected a Unix time in seconds, or \"expiration_ttl\" for a duration"
        )),
        (ttl, at) => Ok(ttl.or(at.map(|at| at - now))),
    }
}
