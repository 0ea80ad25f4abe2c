//! The notation in which people read and type etcd keys: UTF-8 text, with `\xNN` for a byte that is
//! invisible or is not part of valid UTF-8. A backslash is literal unless it starts such an escape.
//!
//! `console/src/notation.ts` implements the same notation.

use std::fmt::Write as _;

/// The length of `\xNN`.
const ESCAPE_BYTES: usize = 4;

/// Formats a native key or bound. A character above U+00FF, which only a bound can have, is kept.
pub fn display(native: &str) -> String {
    let mut bytes = Vec::with_capacity(native.len());
    for character in native.chars() {
        match u8::try_from(character) {
            Ok(byte) => bytes.push(byte),
            Err(_) => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }

    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (offset, character) in chunk.valid().char_indices() {
            let rest = &chunk.valid().as_bytes()[offset..];
            if is_invisible(character) || leading_escape(rest).is_some() {
                push_escapes(&mut text, &rest[..character.len_utf8()]);
            } else {
                text.push(character);
            }
        }
        push_escapes(&mut text, chunk.invalid());
    }
    text
}

/// Returns the native key or bound for the bytes that a person has typed. Every input is valid.
pub fn parse(mut typed: &[u8]) -> String {
    let mut native = String::with_capacity(typed.len());
    while let Some(&first) = typed.first() {
        let (byte, length) = leading_escape(typed).map_or((first, 1), |byte| (byte, ESCAPE_BYTES));
        native.push(char::from(byte));
        typed = &typed[length..];
    }
    native
}

fn leading_escape(bytes: &[u8]) -> Option<u8> {
    let [b'\\', b'x', high, low, ..] = *bytes else { return None };
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

fn push_escapes(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// True for control characters, unusual spaces, and zero-width or bidirectional formatting.
fn is_invisible(character: char) -> bool {
    character.is_control()
        || (character.is_whitespace() && character != ' ')
        || matches!(
            character,
            '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
        )
}
