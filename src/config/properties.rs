//! Parses `.properties` files into entries, as `java.util.Properties` and Spring Boot do.
//!
//! Supports escapes, line continuations, `key = value`, `key: value` and `key value`. A `#---`
//! or `!---` line starts a new document. If a key is repeated, its last value wins.

use std::iter::Peekable;
use std::str::Chars;

use super::yaml::{Entry, RawValue, YamlError};

/// Characters that the Java library treats as space within a line.
const SPACES: [char; 3] = [' ', '\t', '\u{c}'];

/// Reads the documents of a file.
pub(super) fn parse(text: &str) -> Result<Vec<Vec<Entry>>, YamlError> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let lines: Vec<&str> = text.split('\n').collect();
    let mut documents = vec![Vec::new()];
    let mut at = 0;
    while let Some(first) = lines.get(at) {
        let number = at as u64 + 1;
        let mut line = first.trim_start_matches(SPACES).to_owned();
        at += 1;
        if line.starts_with(['#', '!']) {
            if is_separator(&lines, at - 1) {
                documents.push(Vec::new());
            }
            continue;
        }
        while has_continuation(&line) {
            line.pop();
            let Some(next) = lines.get(at) else { break };
            line.push_str(next.trim_start_matches(SPACES));
            at += 1;
        }
        if line.is_empty() {
            continue;
        }
        let entry = entry(&line, number).map_err(|why| YamlError { line: number, why })?;
        let Some(document) = documents.last_mut() else { break };
        document.retain(|known: &Entry| known.path != entry.path);
        document.push(entry);
    }
    Ok(documents)
}

/// True if the line is a document separator: `#---` or `!---`, with no adjacent comment line that
/// starts with the same character.
fn is_separator(lines: &[&str], at: usize) -> bool {
    let line = lines[at].trim_end();
    let kind = &line[..line.len().min(1)];
    let same = |neighbour: Option<&&str>| neighbour.is_some_and(|text| text.starts_with(kind));
    matches!(line, "#---" | "!---")
        && !same(at.checked_sub(1).and_then(|before| lines.get(before)))
        && !same(lines.get(at + 1))
}

/// True if the line ends in a backslash that is not escaped itself.
fn has_continuation(line: &str) -> bool {
    (line.len() - line.trim_end_matches('\\').len()) % 2 == 1
}

fn entry(line: &str, number: u64) -> Result<Entry, String> {
    let mut rest = line.chars().peekable();
    let path = unescaped(&mut rest, |c| SPACES.contains(&c) || matches!(c, '=' | ':'))?;
    while rest.next_if(|c| SPACES.contains(c)).is_some() {}
    if rest.next_if(|c| matches!(c, '=' | ':')).is_some() {
        while rest.next_if(|c| SPACES.contains(c)).is_some() {}
    }
    let value = RawValue::Text(unescaped(&mut rest, |_| false)?);
    Ok(Entry { path: path.trim().to_owned(), line: number, value })
}

/// Returns the text up to the first unescaped character for which `end` is true.
fn unescaped(rest: &mut Peekable<Chars<'_>>, end: fn(char) -> bool) -> Result<String, String> {
    // `\u` escapes are UTF-16 code units, so two of them may form a surrogate pair.
    let mut units: Vec<u16> = Vec::new();
    while let Some(c) = rest.next_if(|c| !end(*c)) {
        let c = match (c, if c == '\\' { rest.next() } else { None }) {
            (_, Some('u')) => {
                let digits: String = rest.by_ref().take(4).collect();
                let unit = (digits.len() == 4
                    && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
                .then(|| u16::from_str_radix(&digits, 16).ok());
                let wrong =
                    || "\\u must be followed by four hex digits; a literal backslash is \\\\";
                units.push(unit.flatten().ok_or_else(wrong)?);
                continue;
            }
            (_, Some('t')) => '\t',
            (_, Some('n')) => '\n',
            (_, Some('r')) => '\r',
            (_, Some('f')) => '\u{c}',
            (_, Some(other)) => other,
            (c, None) => c,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "\\u escape is an unpaired surrogate".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, u64, String)> {
        let documents = parse(text).expect("the text is a properties file");
        let shown = |entry: Entry| match entry.value {
            RawValue::Text(value) => (entry.path, entry.line, value),
            other => panic!("{other:?}"),
        };
        documents.into_iter().flatten().map(shown).collect()
    }

    #[test]
    fn lines_are_read_as_java_reads_them() {
        for (line, key, value) in [
            ("a=1", "a", "1"),
            ("  a : 1", "a", "1"),
            ("a 1 2", "a", "1 2"),
            ("a", "a", ""),
            ("a==1", "a", "=1"),
            ("a\\ b\\=c=1", "a b=c", "1"),
            ("a=K\\u00f6ln \\ud83c\\udfd9", "a", "Köln 🏙"),
            ("a=C\\:\\\\x\\ty\\q", "a", "C:\\x\tyq"),
            ("a=1,\\\n    2,\\\r\n 3", "a", "1,2,3"),
            ("a=1\\\\", "a", "1\\"),
            ("a=1\\", "a", "1"),
            ("a=1 # no comment", "a", "1 # no comment"),
        ] {
            assert_eq!(pairs(line), [(key.to_owned(), 1, value.to_owned())], "{line:?}");
        }
        assert_eq!(
            pairs("# a=1\n\n ! b\na=1\\\n# c\n\rb=2"),
            [("a".to_owned(), 4, "1# c".to_owned()), ("b".to_owned(), 7, "2".to_owned())]
        );
        assert_eq!(pairs("a=1\na=2"), [("a".to_owned(), 2, "2".to_owned())]);
        assert_eq!(parse("a=1\nb=\\u12").expect_err("half an escape").line, 2);
    }

    #[test]
    fn three_dashes_in_a_comment_begin_a_document() {
        let documents = |text| parse(text).expect("a properties file").len();
        assert_eq!(documents("a=1\n#---\na=2"), 2);
        assert_eq!(documents("a=1\n!---  \na=2"), 2);
        assert_eq!(documents("# text\n#---\na=2"), 1);
        assert_eq!(documents("a=1\n#----\na=2"), 1);
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "([a-c=: #!\\\\\n\r-]|\\\\u00|é){0,60}") {
            let _ = parse(&text);
        }

        #[test]
        fn escaped_values_round_trip(value in "\\PC{0,40}") {
            let units: Vec<_> = value.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
            prop_assert_eq!(pairs(&format!("a={}", units.concat())), [("a".to_owned(), 1, value)]);
        }
    }
}
