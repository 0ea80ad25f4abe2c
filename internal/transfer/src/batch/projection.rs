//! Warns when an import would replace documents with their projections, as in
//! `kvstore scan --fields name | kvstore batch`.
//!
//! An export does not mark projections, so they are recognized by their member names, which are
//! JSON Pointers. A complete document can have such names too, so the import continues.

use super::entry::Content;
use super::event::Event;
use super::fields::Fields;
use super::hints::excerpt;
use crate::output::print_message;

pub(super) struct ProjectionCheck {
    pub(super) is_active: bool,
}

impl ProjectionCheck {
    /// Warns of the first projection immediately, so that the user can interrupt a long import.
    pub(super) fn observe(&mut self, event: &Event) {
        if self.is_active
            && let Event::Entry(_, entry) = event
            && let Content::Json(value) = &entry.content
            && is_projection(value)
        {
            self.is_active = false;
            print_message(&format!(
                "warning: the value of {:?} looks like the output of --fields; importing it replaces the whole document with these fields; to copy documents, export them without --fields",
                excerpt(&entry.key)
            ));
        }
    }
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
