//! Reads the output of `etcdctl get -w json`, and range responses of etcd's HTTP gateway.
//!
//! A response is one object that holds all keys, so its `kvs` array is streamed. A key has only the
//! id of its lease. The remaining time comes from `etcdctl lease timetolive -w json` responses
//! earlier in the input, or from `--lease-ttl`.

use std::collections::HashMap;
use std::io::Read;

use super::{ExportedKey, base64_field, content, emit};
use crate::batch::event::{BadLine, Event, Sink};
use crate::batch::fields::Fields;
use crate::batch::objects::Objects;
use crate::batch::options::InputOptions;

/// Maximum number of leases in the input.
const LEASES_MAX: usize = 1_000_000;

/// The remaining seconds of each lease, by id. An expired lease has -1.
type Leases = HashMap<i64, i64>;

pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    let mut leases = Leases::new();
    let mut more = false;
    while objects.peek_token()?.is_some() {
        let start = objects.position();
        let (mut id, mut ttl, mut is_range) = (None, None, false);
        let mut has_keys = false;
        let mut has_values = false;
        objects.members(|objects, name| {
            is_range |= name == "header" || name == "kvs";
            if name == "kvs" {
                more = false;
                return objects.elements(|record| {
                    let decoded = Fields::parse(record.text.get()).and_then(|fields| {
                        has_keys = true;
                        has_values |= !matches!(fields.get("value"), None | Some("null" | "\"\""));
                        decode(&fields, &leases, options.lease_ttl)
                    });
                    emit(&record, decoded, options, sink)
                });
            }
            let value = objects.value()?;
            match name.as_str() {
                "id" | "ID" => id = integer(value.text.get()),
                "ttl" | "TTL" => ttl = integer(value.text.get()),
                "more" => more = value.text.get() == "true",
                _ => {}
            }
            Ok(())
        })?;

        // etcd omits empty values, so a --keys-only response differs from a full one only as a whole.
        if has_keys && !has_values && !options.allow_empty_values {
            return Err(start.bad("the export has keys but no values, and would erase existing values; export again without --keys-only, or add --allow-empty-values if all values are empty"));
        }

        if let Some((id, ttl)) = id.zip(ttl) {
            leases.insert(id, ttl);
        } else if !is_range {
            return Err(start
                .bad("the object has no \"kvs\"; expected the output of `etcdctl get -w json`"));
        }
        if leases.len() > LEASES_MAX {
            return Err(start.bad(&format!(
                "the input has more than {LEASES_MAX} leases; use --lease-ttl instead"
            )));
        }
    }
    if more {
        sink(Event::Warning(
            "the export is incomplete; run `etcdctl get` without --limit".to_owned(),
        ))?;
    }
    Ok(())
}

fn decode(
    fields: &Fields<'_>,
    leases: &Leases,
    lease_ttl: Option<u32>,
) -> Result<ExportedKey, String> {
    let key = String::from_utf8(base64_field(fields, "key")?)
        .map_err(|_| "the decoded key is not UTF-8, which kvstore requires")?;
    let seconds_left = match fields.get("lease").map_or(Some(0), integer) {
        None => return Err("\"lease\" is not a 64-bit integer".to_owned()),
        Some(0) => None,
        Some(id) => Some(leases.get(&id).copied().or(lease_ttl.map(i64::from)).ok_or_else(|| {
            format!("the TTL of {key:?} is unknown; put the output of `etcdctl lease timetolive {id:x} -w json` before the keys, or add --lease-ttl")
        })?),
    };
    Ok(ExportedKey {
        seconds_left,
        ..ExportedKey::new(key, content(base64_field(fields, "value")?))
    })
}

/// Parses an integer, which the HTTP gateway writes as a string.
fn integer(text: &str) -> Option<i64> {
    text.trim_matches('"').parse().ok()
}
