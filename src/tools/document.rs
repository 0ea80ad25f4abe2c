//! Helpers for printing a JSON document in a listing or a diff. All functions require valid JSON.

use std::borrow::Cow;

/// Returns true if `text` can be embedded in a single-line object and extracted again byte for
/// byte.
pub fn fits_on_one_line(text: &str) -> bool {
    let bytes = text.as_bytes();
    let begins_or_ends = [bytes.first(), bytes.last()].into_iter().flatten();
    !begins_or_ends.copied().any(is_space) && !text.contains(['\n', '\r'])
}

const fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// Removes the white space between the tokens of `text`.
pub fn compact(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(is_space) {
        return Cow::Borrowed(text);
    }
    let (mut in_string, mut escaped) = (false, false);
    let kept = text.chars().filter(|character| {
        let keep = in_string || !matches!(character, ' ' | '\t' | '\n' | '\r');
        match character {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => in_string = !in_string,
            _ => {}
        }
        keep
    });
    Cow::Owned(kept.collect())
}

/// Puts each member and element of `text` on its own line. Unlike a parser, this keeps the digits,
/// escapes and order.
pub fn indent(text: &str) -> String {
    /// Deeper levels are not indented further, which bounds the size of the result.
    const LEVELS_MAX: usize = 16;

    let mut indented = String::with_capacity(text.len());
    let mut depth = 0;
    let mut in_string = false;
    let mut escaped = false;
    for character in compact(text).chars() {
        if !in_string {
            let has_opened = indented.ends_with(['{', '[']);
            let closes = matches!(character, '}' | ']');
            depth = depth + usize::from(has_opened) - usize::from(closes);

            if has_opened != closes || indented.ends_with(',') {
                indented.push('\n');
                indented.extend(std::iter::repeat_n("  ", depth.min(LEVELS_MAX)));
            } else if indented.ends_with(':') {
                indented.push(' ');
            }
        }

        indented.push(character);
        in_string ^= character == '"' && !escaped;
        escaped = character == '\\' && !escaped;
    }
    indented
}

/// Returns true if common JSON parsers can read `text`. They fail on unpaired surrogates and on
/// numbers outside the range of a double. Nesting depth is not checked, because nodes reject
/// documents that are nested too deeply.
pub fn is_widely_readable(text: &str) -> bool {
    let bytes = text.as_bytes();
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'"' => {
                let Some(length) = string_length(&bytes[at..]) else { return false };
                at += length;
            }
            b'-' | b'0'..=b'9' => {
                let part =
                    |byte: &&u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
                let end = at + bytes[at..].iter().take_while(part).count();
                if !text[at - 1..end].parse().is_ok_and(f64::is_finite) {
                    return false;
                }
                at = end;
            }
            _ => {}
        }
    }
    true
}

/// Returns the length of a JSON string including its closing quote, where `rest` starts after the
/// opening quote. Returns `None` if the string has an unpaired surrogate.
fn string_length(rest: &[u8]) -> Option<usize> {
    let unit = |at: usize| {
        let digits = rest.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 0;
    loop {
        match rest.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => match unit(at) {
                Some(0xD800..=0xDBFF) => match unit(at + 6) {
                    Some(0xDC00..=0xDFFF) => at += 12,
                    _ => return None,
                },
                Some(0xDC00..=0xDFFF) => return None,
                Some(_) => at += 6,
                None => at += 2,
            },
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_preserves_white_space_in_strings() {
        for (text, short) in [
            ("{ \"a b\" :\t[1,\r\n 2] }\n", "{\"a b\":[1,2]}"),
            (r#" "\" x \\" "#, r#""\" x \\""#),
            ("[1,2]", "[1,2]"),
        ] {
            assert_eq!(compact(text), short, "{text}");
        }
    }

    #[test]
    fn json_that_common_parsers_reject_is_detected() {
        for text in [
            r#"{"a\\": "\ud83d\ude00", "b": [-1.5e300, 0.1, "[[[\n\"", true]}"#,
            r#""\u00e9 \\ud800""#,
        ] {
            assert!(is_widely_readable(text), "{text}");
        }
        for text in [
            r#"["\ud800"]"#,
            r#""\udc00\ud800""#,
            r#""\ud83d\u0041""#,
            "[1, 1e400]",
            &"9".repeat(400),
        ] {
            assert!(!is_widely_readable(text), "{text}");
        }
    }
}
