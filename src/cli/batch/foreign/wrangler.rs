//! Reads Cloudflare Workers KV data: the array that `wrangler kv bulk put` accepts, or the map that
//! `wrangler kv bulk get` prints.

use std::io::Read;

use super::{ExportedKey, base64_field, content, emit};
use crate::cli::batch::event::{BadLine, Sink};
use crate::cli::batch::fields::Fields;
use crate::cli::batch::objects::Objects;
use crate::cli::batch::options::InputOptions;
use crate::util::time::{Clock as _, SystemClock};

pub(in crate::cli::batch) fn read(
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
    let mut decoded = decode(key, &fields)?;
    if decoded.seconds_left.is_none() {
        decoded.warning =
            Some("`wrangler kv bulk get` exports no expiry times, so keys expire only with --ttl");
    }
    Ok(decoded)
}

fn decode(key: String, fields: &Fields<'_>) -> Result<ExportedKey, String> {
    let mut bytes = fields.required::<String>("value")?.into_bytes();
    if fields.optional::<bool>("base64")? == Some(true) {
        bytes = base64_field(fields, "value")?;
    }
    let now = (SystemClock.now().as_millis() / 1_000).cast_signed();
    let until_expiration = fields.optional::<i64>("expiration")?.map(|at| at.saturating_sub(now));
    // As in Workers KV, the relative time takes precedence.
    let seconds_left = fields.optional::<i64>("expiration_ttl")?.or(until_expiration);
    let has_metadata = fields.get("metadata").is_some_and(|metadata| metadata != "null");
    let warning =
        has_metadata.then_some("some keys have Workers KV metadata, which is not imported");
    Ok(ExportedKey { key, content: content(bytes), seconds_left, warning })
}
