//! Stops an import that would replace documents with their projections, as in
//! `kvstore scan --fields name | kvstore batch`.
//!
//! An export does not mark projections, so they are recognized by their member names, which are
//! JSON Pointers. A complete document can have such names too, and needs `--allow-projections`.

use super::entry::Content;
use super::event::{BadLine, Event};
use super::fields::Fields;
use super::hints::excerpt;
use super::options::InputOptions;

/// Fails if `event` is an entry of a kvstore export whose value looks like a projection.
pub(super) fn check(event: &Event, options: &InputOptions) -> Result<(), BadLine> {
    if options.is_native()
        && !options.allow_projections
        && let Event::Entry(position, entry) = event
        && let Content::Json(value) = &entry.content
        && is_projection(value)
    {
        return Err(position.bad(&format!(
            "the value of {:?} looks like the output of --fields, and would replace the whole document; export without --fields, or add --allow-projections",
            excerpt(&entry.key)
        )));
    }
    Ok(())
}

fn is_projection(value: &str) -> bool {
    // The first name rules out most documents without parsing them.
    let members = value.strip_prefix('{').unwrap_or_default().trim_start();
    if !members.starts_with("\"/") && !members.starts_with("\"\"") {
        return false;
    }

    let is_pointer = |name: &str| name.is_empty() || name.starts_with('/');
    Fields::parse(value).is_ok_and(|fields| fields.0.iter().all(|(name, _)| is_pointer(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projection_has_only_pointers_as_names() {
        for value in [r#"{"/a":1}"#, r#"{ "/a/b": 1, "/c": {"d": 2} }"#, r#"{"":[]}"#] {
            assert!(is_projection(value), "{value}");
        }
        for value in ["{}", r#"{"/a":1,"b":2}"#, r#"{"a":{"/b":1}}"#, r#""/a""#] {
            assert!(!is_projection(value), "{value}");
        }
    }
}
