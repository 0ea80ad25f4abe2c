//! Converts between JSON strings and their content.

use std::borrow::Cow;

/// Returns the content of a quoted string as WTF-8, which is UTF-8 that allows lone surrogates. Its
/// byte order is code point order.
pub(crate) fn unquote(quoted: &[u8]) -> Cow<'_, [u8]> {
    match quoted {
        [_, content @ .., _] if content.contains(&b'\\') => Cow::Owned(unescape(content)),
        [_, content @ .., _] => Cow::Borrowed(content),
        _ => Cow::Borrowed(&[]),
    }
}

fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    loop {
        if let Some(mut code) = code_unit(text) {
            text = &text[6..];
            if let (0xd800..0xdc00, Some(low @ 0xdc00..0xe000)) = (code, code_unit(text)) {
                code = 0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00);
                text = &text[6..];
            }
            push_code_point(code, &mut out);
            continue;
        }
        let (byte, rest) = match text {
            [] => return out,
            [b'\\', b'b', rest @ ..] => (0x08, rest),
            [b'\\', b'f', rest @ ..] => (0x0c, rest),
            [b'\\', b'n', rest @ ..] => (b'\n', rest),
            [b'\\', b'r', rest @ ..] => (b'\r', rest),
            [b'\\', b't', rest @ ..] => (b'\t', rest),
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte, rest),
        };
        out.push(byte);
        text = rest;
    }
}

/// Decodes a `\uXXXX` escape at the start of `text`.
pub(crate) fn code_unit(text: &[u8]) -> Option<u32> {
    let digits = text.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |code, &digit| Some(code * 16 + char::from(digit).to_digit(16)?))
}

pub(crate) fn push_code_point(code: u32, out: &mut Vec<u8>) {
    match char::from_u32(code) {
        Some(character) => out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        None => out.extend([0xed, 0x80 | ((code >> 6) & 0x3f) as u8, 0x80 | (code & 0x3f) as u8]),
    }
}

/// Returns `"name":`, with the escapes that JSON requires.
pub(crate) fn label(name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(name.len() + 3);
    out.push(b'"');
    for byte in name.bytes() {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            ..b' ' => out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
            _ => out.push(byte),
        }
    }
    out.extend_from_slice(b"\":");
    out
}
