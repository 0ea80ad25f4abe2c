//! Skips over JSON text without validating it.
//!
//! Each function takes an offset and returns an offset between that one and the end of the text,
//! even if the text is malformed. Callers can therefore slice with the results.

#![expect(clippy::inline_always, reason = "a call costs as much as skipping a short member")]

use std::ops::Range;

#[cfg(test)]
use crate::scan_count::record;

/// Tests count the scanned bytes.
#[cfg(not(test))]
fn record(_bytes: usize) {}

pub(crate) fn skip_space(text: &[u8], mut at: usize) -> usize {
    while matches!(text.get(at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
        record(1);
        at += 1;
    }
    at
}

/// Returns the span of a document's value, without the surrounding white space.
pub(crate) fn root(text: &[u8]) -> Range<usize> {
    let start = skip_space(text, 0);
    start..start + text[start..].trim_ascii_end().len()
}

/// Returns the end of the value that starts at `at`.
#[inline(always)]
pub(crate) fn skip_value(text: &[u8], mut at: usize) -> usize {
    match text.get(at) {
        Some(b'"') => skip_string(text, at),
        Some(b'[' | b'{') => skip_container(text, at, 0),
        _ => {
            while !matches!(text.get(at), None | Some(..=b' ' | b',' | b']' | b'}')) {
                record(1);
                at += 1;
            }
            at
        }
    }
}

/// Returns the end of a container, of which `depth` levels are already open at `at`.
fn skip_container(text: &[u8], mut at: usize, mut depth: usize) -> usize {
    while let Some(&byte) = text.get(at) {
        if byte == b'"' {
            at = skip_string(text, at);
            continue;
        }
        record(1);
        at += 1;
        // Brackets and braces differ only in this bit.
        match byte | 0x20 {
            b'{' => depth += 1,
            b'}' if depth <= 1 => break,
            b'}' => depth -= 1,
            _ => {}
        }
    }
    at
}

/// Returns the end of the string whose opening quote is at `at`.
#[inline(always)]
fn skip_string(text: &[u8], mut at: usize) -> usize {
    at += 1;
    // Most strings are short and have no escapes.
    for _ in 0..3 {
        let Some(word) = chunk(text, at) else { break };
        let plain = plain_bytes(*word);
        record(plain);
        at += plain;
        if word.get(plain) == Some(&b'"') {
            return at + 1;
        }
    }
    let end = skip_rest_of_string(text, at);
    record(end.saturating_sub(at));
    end
}

#[inline(never)]
fn skip_rest_of_string(text: &[u8], mut at: usize) -> usize {
    // Without an early exit, this compiles to vector instructions.
    let is_plain = |block: &[u8; 32]| {
        block.iter().fold(0, |found, byte| found | u8::from(matches!(byte, b'"' | b'\\'))) == 0
    };
    loop {
        match text.get(at) {
            None => return text.len(),
            Some(b'"') => return at + 1,
            Some(b'\\') => at += 2,
            Some(_) => {
                while chunk(text, at).is_some_and(is_plain) {
                    at += 32;
                }
                while !matches!(text.get(at), None | Some(b'"' | b'\\')) {
                    at += chunk(text, at).map_or(1, |word| plain_bytes(*word));
                }
            }
        }
    }
}

#[inline]
fn chunk<const N: usize>(text: &[u8], at: usize) -> Option<&[u8; N]> {
    text.get(at..)?.first_chunk()
}

/// Counts the bytes before the first quote or backslash, with the SWAR test for a zero byte. That
/// test has false positives only after the first match.
#[inline]
fn plain_bytes(word: [u8; 8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let find = |byte: u8| {
        let difference = u64::from_le_bytes(word) ^ (ONES * u64::from(byte));
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    (find(b'"') | find(b'\\')).trailing_zeros() as usize / 8
}

/// Returns the nesting depth of a value, or of a sequence of elements or members.
pub(crate) fn depth(text: &[u8]) -> usize {
    let (mut at, mut depth, mut deepest) = (0, 0usize, 0);
    while let Some(&byte) = text.get(at) {
        record(1);
        at = if byte == b'"' { skip_string(text, at) } else { at + 1 };
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// The beginning of an array element or an object member.
pub(crate) struct Item<'a> {
    pub(crate) index: usize,
    /// The offset of a member's name, or of an element's value.
    pub(crate) start: usize,
    /// The name with its quotes and escapes. Empty for an element.
    pub(crate) name: &'a [u8],
    /// The offset of the value.
    pub(crate) value: usize,
}

/// Walks over the items of an array or an object.
///
/// After each item, the caller either skips the value or descends into it and sets `at` to its end.
/// Nested text is thus scanned once, rather than once for each level.
pub(crate) struct Cursor<'a> {
    text: &'a [u8],
    pub(crate) at: usize,
    pub(crate) is_object: bool,
    index: usize,
}

impl<'a> Cursor<'a> {
    /// Enters the container that starts at `at`. Returns `None` for any other value.
    pub(crate) fn enter(text: &'a [u8], at: usize) -> Option<Self> {
        let bracket = *text.get(at).filter(|byte| matches!(byte, b'[' | b'{'))?;
        Some(Self { text, at: skip_space(text, at + 1), is_object: bracket == b'{', index: 0 })
    }

    /// Walks over comma-separated elements that have no enclosing brackets.
    pub(crate) fn elements(text: &'a [u8]) -> Self {
        Self { text, at: 0, is_object: false, index: 0 }
    }

    /// Moves to the next item's value. After the last item, `at` stays at the end of that item.
    #[inline(always)]
    pub(crate) fn next_item(&mut self) -> Option<Item<'a>> {
        let (text, index) = (self.text, self.index);
        let start = if index == 0 { self.at } else { self.after(b',', self.at)? };
        let (name_end, value) = match text.get(start)? {
            b']' | b'}' => return None,
            _ if self.is_object => {
                let end = skip_string(text, start);
                (end, self.after(b':', end)?)
            }
            _ => (start, start),
        };
        self.at = value;
        self.index += 1;
        Some(Item { index, start, name: &text[start..name_end], value })
    }

    /// Skips `punctuation` and the white space around it.
    #[inline(always)]
    fn after(&self, punctuation: u8, at: usize) -> Option<usize> {
        let at = skip_space(self.text, at);
        (self.text.get(at) == Some(&punctuation)).then(|| skip_space(self.text, at + 1))
    }

    /// Skips the current value and returns its text.
    #[inline(always)]
    pub(crate) fn skip_value(&mut self) -> &'a [u8] {
        let start = self.at;
        self.at = skip_value(self.text, start);
        &self.text[start..self.at]
    }

    /// Returns the end of the container, without reading its remaining items.
    pub(crate) fn skip_rest(&self) -> usize {
        skip_container(self.text, self.at, 1)
    }

    /// Returns the end of the container, once all items have been read.
    pub(crate) fn end(&self) -> usize {
        self.text.len().min(skip_space(self.text, self.at) + 1)
    }
}
