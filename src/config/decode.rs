//! Detects the encoding of a configuration file and decodes it.
//!
//! UTF-8 and UTF-16 are supported, with or without a byte-order mark. Properties files fall
//! back to ISO-8859-1, the encoding that Spring Boot uses for them. Text copied from web pages
//! may contain no-break spaces where whitespace is significant, so those are replaced with
//! plain spaces.

use std::borrow::Cow;

use kvstore_storage::util::text::{self, DecodeError};

use super::yaml::YamlError;

/// Decoded text, with an optional warning about its encoding.
pub(super) struct DecodedText {
    pub text: String,
    pub note: Option<&'static str>,
}

/// Decodes a file. If `latin` is true, input that is not valid UTF-8 is decoded as ISO-8859-1.
pub(super) fn decode(bytes: &[u8], latin: bool) -> Result<DecodedText, YamlError> {
    match text::decode(bytes.to_vec()) {
        Ok(text) => {
            let note = "non-ASCII characters are read as UTF-8, whereas Spring Boot reads them as ISO-8859-1; \\uXXXX escapes work in both";
            let note = (latin && !text.is_ascii()).then_some(note);
            Ok(DecodedText { text, note })
        }
        Err((_, DecodeError::Byte(_))) if latin => {
            let text = bytes.iter().copied().map(char::from).collect();
            Ok(DecodedText { text, note: Some("the file is not UTF-8 and is read as ISO-8859-1") })
        }
        Err((at, wrong)) => {
            let line = bytes[..at].split(|byte| *byte == b'\n').count() as u64;
            Err(YamlError { line, why: wrong.to_string() })
        }
    }
}

/// True for Unicode space characters that YAML does not treat as whitespace.
fn is_odd_space(c: char) -> bool {
    matches!(
        c,
        '\u{a0}' | '\u{2002}'..='\u{200b}' | '\u{202f}' | '\u{205f}' | '\u{3000}' | '\u{feff}'
    )
}

/// Replaces Unicode spaces with ASCII spaces in indentation, next to YAML punctuation and at line
/// ends. Spaces inside a value and line numbers are preserved.
pub(super) fn plain_spaces(yaml: &str) -> Cow<'_, str> {
    if !yaml.contains(is_odd_space) {
        return Cow::Borrowed(yaml);
    }
    let is_space = |c: char| matches!(c, ' ' | '\t') || is_odd_space(c);
    let mut plain = String::with_capacity(yaml.len());
    let mut rest = yaml;
    while let Some(at) = rest.find(is_space) {
        plain.push_str(&rest[..at]);
        let after = rest[at..].trim_start_matches(is_space);
        let run = &rest[at..rest.len() - after.len()];
        let beside = |c: Option<char>, marks: &str| c.is_none_or(|c| marks.contains(c));
        if beside(plain.chars().next_back(), "\n\r:-,[{?")
            || beside(after.chars().next(), "\n\r:#,]}")
        {
            // Drop zero-width spaces.
            let widths = run.chars().filter(|c| !matches!(c, '\u{200b}' | '\u{feff}'));
            plain.extend(widths.map(|c| if is_odd_space(c) { ' ' } else { c }));
        } else {
            plain.push_str(run);
        }
        rest = after;
    }
    plain.push_str(rest);
    Cow::Owned(plain)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16_bytes(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = mark.then_some('\u{feff}').into_iter();
        mark.chain(text.chars()).collect::<String>().encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_in_each_encoding_is_the_same_text() {
        let text = "a: Köln 🏙\n";
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16_bytes(text, true, u16::to_le_bytes),
            utf16_bytes(text, true, u16::to_be_bytes),
            utf16_bytes(text, false, u16::to_le_bytes),
            utf16_bytes(text, false, u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes, false).expect("it is text").text, text, "{bytes:?}");
        }
        let latin = decode(b"a=K\xf6ln", true).expect("it is ISO-8859-1");
        assert_eq!((latin.text.as_str(), latin.note.is_some()), ("a=Köln", true));
    }

    #[test]
    fn invalid_encoding_reports_its_line() {
        let error = decode(b"a: 1\nb: K\xf6ln\n", false).err().expect("the file is not UTF-8");
        assert_eq!(error.line, 2);
        assert!(error.why.contains("0xF6"), "{}", error.why);
        assert!(decode(b"\xff\xfea", false).is_err());
    }

    #[test]
    fn significant_unicode_spaces_become_ascii_spaces() {
        assert_eq!(plain_spaces("a:\n\u{a0}\u{a0}b:\u{a0}1\u{a0}\n"), "a:\n  b: 1 \n");
        assert_eq!(plain_spaces("a: x\u{a0}y\u{a0}# z"), "a: x\u{a0}y # z");
        assert_eq!(plain_spaces("a: \u{200b}1"), "a: 1");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>, latin: bool) {
            let _ = decode(&bytes, latin);
        }

        #[test]
        fn any_text_is_decoded_from_each_encoding(text in "[a-z]\\PC*") {
            for bytes in [text.clone().into_bytes(), utf16_bytes(&text, true, u16::to_be_bytes)] {
                prop_assert_eq!(&decode(&bytes, false).expect("it is text").text, &text);
            }
        }

        #[test]
        fn only_spaces_change(text in "([a-z:#\\-\n ]|\u{a0}|\u{3000}){0,40}") {
            let words = |text: &str| text.chars().filter(|c| !c.is_whitespace()).collect::<String>();
            let plain = plain_spaces(&text);
            prop_assert_eq!(words(&plain), words(&text));
            prop_assert_eq!(plain.lines().count(), text.lines().count());
        }
    }
}
