//! JSON Pointer (RFC 6901), and reading parts of a document.

use std::collections::BTreeSet;
use std::fmt;

use crate::scan::{Cursor, Item, skip_space, skip_value};
use crate::string::{label, unquote};
use crate::{Cause, DEPTH_MAX, ParseError};

/// A JSON Pointer, such as `/address/city`. The empty pointer refers to the whole document.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pointer {
    text: Box<str>,
    tokens: Box<[Token]>,
}

/// One unescaped step of a pointer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Token {
    pub(crate) name: Box<str>,
    /// The name as an array index, if it is one.
    pub(crate) index: Option<usize>,
}

impl Pointer {
    /// Parses a pointer in its plain form, which is neither quoted nor percent-encoded.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if !text.is_empty() && !text.starts_with('/') {
            return Err(ParseError::new("a JSON Pointer must be empty or start with \"/\""));
        }
        if !text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1'])) {
            return Err(ParseError::new("\"~\" in a JSON Pointer must be followed by 0 or 1"));
        }
        // No document has a part below `DEPTH_MAX`, so further tokens cannot change a result.
        let tokens = text.split('/').skip(1).take(DEPTH_MAX + 1).map(Token::new).collect();
        Ok(Self { text: text.into(), tokens })
    }

    /// Returns the source text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Estimates the memory of the parsed pointer, which has an allocation for each step.
    pub fn memory_bytes(&self) -> usize {
        2 * self.text.len() + self.tokens.len() * (size_of::<Token>() + size_of::<usize>())
    }

    pub(crate) fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    pub(crate) fn is_below(&self, ancestor: &Self) -> bool {
        self.text.strip_prefix(&*ancestor.text).is_some_and(|rest| rest.starts_with('/'))
    }
}

impl fmt::Display for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Token {
    fn new(text: &str) -> Self {
        let index = text.parse().ok().filter(|_| text == "0" || !text.starts_with(['0', '+']));
        Self { name: text.replace("~1", "/").replace("~0", "~").into(), index }
    }

    #[inline]
    pub(crate) fn matches(&self, item: &Item<'_>) -> bool {
        let name = self.name.as_bytes();
        match item.name {
            [] => self.index == Some(item.index),
            // Most names differ in their first byte, which saves the search for escapes.
            [_, first, _, ..] if *first != b'\\' && Some(first) != name.first() => false,
            // An escape is longer than its character, so only a longer name can match through one.
            [_, content @ .., _] if content.len() <= name.len() => {
                content.len() == name.len()
                    && content.iter().zip(name).all(|(a, b)| a == b && *a != b'\\')
            }
            quoted => unquote(quoted) == name,
        }
    }
}

/// Returns the part of `document` at `pointer`, as a subslice without surrounding white space.
pub fn select<'a>(document: &'a [u8], pointer: &Pointer) -> Option<&'a [u8]> {
    descend(document, skip_space(document, 0), pointer.tokens()).0
}

/// Returns the part at `path` within the value at `at`, and the end of that value.
fn descend<'a>(text: &'a [u8], at: usize, path: &[Token]) -> (Option<&'a [u8]>, usize) {
    let (Some((token, rest)), Some(mut cursor)) = (path.split_first(), Cursor::enter(text, at))
    else {
        let end = skip_value(text, at);
        return (path.is_empty().then(|| &text[at..end]), end);
    };
    let mut part = None;
    // The scan continues after a match, because a later member may have the same name.
    while let Some(item) = cursor.next_item() {
        if token.matches(&item) {
            (part, cursor.at) = descend(text, item.value, rest);
        } else {
            cursor.skip_value();
        }
    }
    (part, cursor.end())
}

/// True if `part` is an array or an object.
pub fn is_container(part: &[u8]) -> bool {
    matches!(part.trim_ascii_start(), [b'[' | b'{', ..])
}

/// Returns the elements of `part`, without surrounding white space. Only an array has elements.
pub fn elements(part: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut cursor = Cursor::enter(part, skip_space(part, 0)).filter(|it| !it.is_object);
    std::iter::from_fn(move || {
        let cursor = cursor.as_mut()?;
        cursor.next_item().map(|_| cursor.skip_value())
    })
}

/// Returns an object that maps each pointer to its part, such as `{"/name":"Ada"}`. Missing parts
/// and repeated pointers are omitted. Scans the document once for each pointer.
///
/// Overlapping parts can be larger than the document, so a result above `bytes_max` fails with
/// [`Cause::TooLarge`].
pub fn project(document: &[u8], fields: &[Pointer], bytes_max: usize) -> Result<Vec<u8>, Cause> {
    let mut out = vec![b'{'];
    let mut seen = BTreeSet::new();
    for field in fields.iter().filter(|field| seen.insert(field.as_str())) {
        let Some(part) = select(document, field) else { continue };
        if out.len() > 1 {
            out.push(b',');
        }
        out.extend(label(field.as_str()));
        if out.len() + part.len() > bytes_max {
            return Err(Cause::TooLarge);
        }
        out.extend_from_slice(part);
    }
    out.push(b'}');
    if out.len() > bytes_max { Err(Cause::TooLarge) } else { Ok(out) }
}
