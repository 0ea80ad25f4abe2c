//! Validates and describes the prefix or pattern of a quota or a history policy.

use kvstore_core::access::Caller;
use kvstore_core::cluster::{KeyPattern, KeyScope};
use kvstore_core::error::{Error, Reason, Result};

use crate::kv::query::may_read_some;

/// Validates the scope of a new definition, whose text may have `bytes_max` bytes.
pub(super) fn parse_scope(
    prefix: Option<&str>,
    pattern: &str,
    delimiter: &str,
    bytes_max: usize,
) -> Result<KeyScope> {
    if prefix.is_some() != pattern.is_empty() {
        return Err(invalid(
            "prefix",
            "set either prefix or pattern; the empty prefix covers all keys",
        ));
    }

    let (field, bytes) = prefix.map_or(("pattern", pattern.len()), |it| ("prefix", it.len()));
    if bytes > bytes_max {
        return Err(invalid(
            field,
            &format!("{field} has {bytes} bytes; at most {bytes_max} are allowed"),
        ));
    }

    match prefix {
        Some(_) if !delimiter.is_empty() => Err(invalid("delimiter", "delimiter needs a pattern")),
        Some(prefix) => Ok(prefix.into()),
        None => KeyPattern::new(pattern, delimiter)
            .map(KeyScope::Pattern)
            .map_err(|problem| invalid(field, &problem)),
    }
}

/// As [`parse_scope`], for a request that names an existing definition.
pub(super) fn stored_scope(
    prefix: Option<&str>,
    pattern: &str,
    bytes_max: usize,
) -> Result<KeyScope> {
    // A pattern ends with its delimiter.
    let delimiter = pattern.chars().last().filter(|it| it.is_ascii_punctuation() && *it != '*');
    parse_scope(prefix, pattern, &delimiter.map_or_default(String::from), bytes_max)
}

/// Returns the warning for a prefix that was probably meant as a pattern, or the empty string.
pub(super) fn warning(prefix: Option<&str>) -> String {
    prefix.and_then(KeyPattern::warning_for_prefix).unwrap_or_default()
}

/// Formats a change of the definition of `scope` for the audit log.
pub(super) fn describe_scope_change(scope: &KeyScope, before: &str, after: &str) -> String {
    format!("{} {:?}: {before} -> {after}", scope.kind(), scope.as_str())
}

/// True if `caller` may read some key in `scope`.
pub(super) fn concerns(caller: &Caller, scope: &KeyScope) -> bool {
    match scope {
        KeyScope::Prefix(prefix) => may_read_some(caller, prefix),
        KeyScope::Pattern(pattern) => caller.rights().is_none_or(|rights| {
            rights.read.prefixes().iter().any(|own| pattern.overlaps_prefix(own.as_bytes()))
        }),
    }
}

pub(super) fn invalid(field: &'static str, message: &str) -> Error {
    Error::new(Reason::InvalidRequest, message.to_owned()).with("field", field)
}
