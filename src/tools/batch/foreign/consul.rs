//! Reads the output of `consul kv export`, and of Consul's `GET /v1/kv/?recurse`, which capitalizes
//! the same field names.

use std::io::Read;

use super::{ExportedKey, base64_field, content, emit};
use crate::batch::event::{BadLine, Sink};
use crate::batch::fields::Fields;
use crate::batch::objects::Objects;
use crate::batch::options::InputOptions;

pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    objects
        .each(|record| emit(&record, decode(record.text.get(), options.lease_ttl), options, sink))
}

fn decode(record: &str, lease_ttl: Option<u32>) -> Result<ExportedKey, String> {
    let mut fields = Fields::parse(record)?;
    for (name, _) in &mut fields.0 {
        name.make_ascii_lowercase();
    }
    let key = fields.key_part("key")?;
    // Consul writes the field even for an empty value.
    fields.text("value")?;
    let has_flags = fields.optional::<u64>("flags")?.is_some_and(|flags| flags != 0);
    let mut decoded = ExportedKey::new(key, content(base64_field(&fields, "value")?));
    if has_flags {
        let warning = "some keys have Consul flags; only their values are imported";
        decoded.warnings.push(warning.to_owned());
    }

    if fields.optional::<String>("session")?.is_some_and(|session| !session.is_empty()) {
        let ttl = lease_ttl.ok_or_else(|| {
            format!("the key {:?} is locked by a Consul session, which cannot be imported; give such keys a TTL with --lease-ttl, or leave them out with --skip-invalid", decoded.key)
        })?;
        decoded.seconds_left = Some(ttl.into());
    }
    Ok(decoded)
}
