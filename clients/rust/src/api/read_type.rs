//! The type of a typed read, which an update asks about the members that it knows.
//!
//! A read needs only `Deserialize`, so the type cannot encode the document again. Instead, it decodes the
//! document once more while its skipped members are recorded.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;

use serde::Deserialize;

/// A value that a type accepts only where it ignores or merely buffers the value. Typed fields reject
/// the mixed elements, and `serde_json::Value` reserves the member's name.
pub(super) const UNFIT_VALUE: &str = r#"[{"$serde_json::private::RawValue":0},0,[]]"#;

#[derive(Debug, Clone, Copy)]
pub(super) struct ReadType {
    pub(super) name: &'static str,
    /// Returns the offsets of the values that the type skips, or `None` if it rejects the text.
    pub(super) skipped: fn(&str) -> Option<BTreeSet<usize>>,
}

impl ReadType {
    pub(super) fn of<'a, T: Deserialize<'a>>() -> Self {
        Self { name: std::any::type_name::<T>(), skipped: skipped::<T> }
    }

    /// True if the type is or contains `serde_json::Value`, whose numbers have 64 bits.
    pub(super) fn is_untyped(self) -> bool {
        self.name.contains("serde_json::")
            && paths(self.name)
                .any(|it| matches!(it, "serde_json::value::Value" | "serde_json::map::Map"))
    }

    /// True if `written` names this type, apart from references and wrappers such as `Option`.
    pub(super) fn is_written_as(self, written: &str) -> bool {
        let covers =
            |outer: &str, inner: &str| paths(inner).all(|it| paths(outer).any(|path| path == it));
        covers(self.name, written) || covers(written, self.name)
    }
}

/// Returns the paths in the name of a type.
fn paths(name: &str) -> impl Iterator<Item = &str> {
    let is_separator = |it: char| !it.is_alphanumeric() && it != '_' && it != ':';
    name.split(is_separator).filter(|it| it.contains("::"))
}

/// Decodes from a reader, because that fits any lifetime `'a`, and shows the position of each skipped
/// value. A type that must borrow from its input fails.
fn skipped<'a, T: Deserialize<'a>>(text: &str) -> Option<BTreeSet<usize>> {
    let position = Cell::new(0);
    let mut offsets = Vec::new();
    let mut deserializer = serde_json::Deserializer::from_reader(Input {
        bytes: text.as_bytes(),
        position: &position,
    });

    let record = |_: serde_ignored::Path<'_>| {
        offsets.push(text.len() - text.as_bytes()[position.get()..].trim_ascii_start().len());
    };
    serde_ignored::deserialize::<_, _, T>(&mut deserializer, record).ok()?;
    Some(offsets.into_iter().collect())
}

struct Input<'a> {
    bytes: &'a [u8],
    position: &'a Cell<usize>,
}

impl io::Read for Input<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (Some(next), Some(&byte)) = (buffer.first_mut(), self.bytes.get(self.position.get()))
        else {
            return Ok(0);
        };
        *next = byte;
        self.position.update(|position| position + 1);
        Ok(1)
    }
}
