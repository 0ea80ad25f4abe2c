//! Reads the output of the Ruby tool `redis-dump`, which writes one object per key.

use std::io::Read;

use super::{ExportedKey, base64_field, content, emit};
use crate::batch::entry::Content;
use crate::batch::event::{BadLine, Sink};
use crate::batch::fields::Fields;
use crate::batch::objects::Objects;
use crate::batch::options::InputOptions;

pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    objects.each(|record| emit(&record, decode(record.text.get()), options, sink))
}

fn decode(record: &str) -> Result<ExportedKey, String> {
    let fields = Fields::parse(record)?;
    let key = fields.key_part("key")?;
    // Redis reports -1 for a key that does not expire, and -2 for a key that no longer exists.
    let mut seconds_left = fields.optional::<i64>("ttl")?.filter(|ttl| *ttl != -1);
    let value = match fields.required::<String>("type")?.as_str() {
        "string" => content(string_bytes(&fields)?),
        "hash" | "list" | "set" | "zset" => Content::Json(fields.text("value")?.to_owned()),
        // The key disappeared during the dump.
        "none" => {
            seconds_left = Some(0);
            content(Vec::new())
        }
        other => {
            return Err(format!("\"type\" is {other:?}; expected string, hash, list, set or zset"));
        }
    };
    Ok(ExportedKey { seconds_left, ..ExportedKey::new(key, value) })
}

/// Returns the bytes of a string value. A dump does not record whether it was made with `--base64`,
/// but an encoded value ends with a line break and is longer than `size`, the original length.
fn string_bytes(fields: &Fields<'_>) -> Result<Vec<u8>, String> {
    let text: String = fields.required("value")?;
    let size = fields.optional::<usize>("size")?;
    if text.ends_with('\n') && size.is_some_and(|size| size < text.chars().count()) {
        return base64_field(fields, "value");
    }
    Ok(text.into_bytes())
}
