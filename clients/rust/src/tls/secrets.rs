//! The syntax of files that hold secrets, which nodes, the CLI and all clients share.
//!
//! As in a shell script, a `#` at the start of a line or after whitespace starts a comment. Comments,
//! byte order marks, blank lines and surrounding whitespace are not part of any secret. The examples in
//! `tests/data/token_files.json` keep the clients in other languages in agreement.

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns the text of a file without its byte order marks. Concatenated files can have several.
///
/// # Errors
///
/// If the file is encoded in UTF-16, as Windows PowerShell writes it.
pub fn without_byte_order_marks(file: &[u8]) -> Result<Vec<u8>, String> {
    if file.starts_with(b"\xff\xfe") || file.starts_with(b"\xfe\xff") {
        return Err("is encoded in UTF-16; save it as UTF-8".to_owned());
    }

    let mut text = Vec::with_capacity(file.len());
    for &byte in file {
        text.push(byte);
        if text.ends_with(BYTE_ORDER_MARK) {
            text.truncate(text.len() - BYTE_ORDER_MARK.len());
        }
    }
    Ok(text)
}

/// Returns the lines of a file that have more than a comment, each with its number from 1.
///
/// # Errors
///
/// If such a line is not UTF-8, or if the file has comments but no such line, which means that its
/// secret was commented out. Errors never include the file's contents.
pub fn secret_lines(file: &[u8]) -> Result<Vec<(usize, String)>, String> {
    let text = without_byte_order_marks(file)?;

    let mut lines = Vec::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let starts_comment = |at: &usize| line[*at] == b'#' && is_word_start(line, *at);
        let end = (0..line.len()).find(starts_comment).unwrap_or(line.len());
        let secret = str::from_utf8(&line[..end]).map_err(|_| "is not UTF-8")?.trim();
        if !secret.is_empty() {
            lines.push((number, secret.to_owned()));
        }
    }

    if lines.is_empty() && text.contains(&b'#') {
        return Err("has only comments; a secret must not start with #".to_owned());
    }
    Ok(lines)
}

/// True if `at` is the start of `line`, or follows any whitespace that `str::trim` removes. A comment
/// after a no-break space would otherwise become the secret.
fn is_word_start(line: &[u8], at: usize) -> bool {
    let before = String::from_utf8_lossy(&line[at.saturating_sub(char::MAX_LEN_UTF8)..at]);
    before.chars().next_back().is_none_or(char::is_whitespace)
}

/// Returns the token in a file, or `None` if the file is empty.
pub(super) fn parse_token(file: &[u8]) -> Result<Option<String>, String> {
    let mut lines = secret_lines(file)?;
    let Some((_, token)) = lines.pop() else { return Ok(None) };

    if lines.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(Some(token));
    }
    Err("must contain a single token of printable ASCII characters".to_owned())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::Value;

    use super::*;

    #[test]
    fn token_files_match_the_shared_examples() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/token_files.json");
        let examples = std::fs::read(path).expect("the file exists");

        for example in serde_json::from_slice::<Vec<Value>>(&examples).expect("JSON") {
            let file = example["file"].as_str().expect("text").chars();
            let file: Vec<u8> = file.map(|it| u8::try_from(it).expect("Latin-1")).collect();
            match parse_token(&file) {
                Ok(token) => {
                    assert_eq!(Some(&*token.unwrap_or_default()), example["token"].as_str());
                }
                Err(why) => assert!(why.contains(example["error"].as_str().expect(&why)), "{why}"),
            }
        }
    }

    #[test]
    fn comments_start_after_any_whitespace() {
        for space in ('\0'..=char::MAX).filter(|it| it.is_whitespace() && *it != '\n') {
            let file = format!("{space}#prod\nsecret{space}#prod\n");
            assert_eq!(secret_lines(file.as_bytes()), Ok(vec![(2, "secret".into())]), "{space:?}");
        }
        assert_eq!(secret_lines("à#1".as_bytes()), Ok(vec![(1, "à#1".into())]));
    }

    #[test]
    fn decorations_never_change_the_secrets() {
        let decorations: [&[u8]; 7] =
            [b"\n", b"\r\n", b"  \n", b"# a\n", b" #\xfc b\r\n", b"\t#a # b\n", b"\xef\xbb\xbf\n"];

        for seed in 0..500 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut file = if random.random() { BYTE_ORDER_MARK.to_vec() } else { Vec::new() };
            for secret in [&b""[..], b"a#1\x20", b"b c\t"] {
                file.extend(secret);
                for _ in 0..random.random_range(1..4) {
                    file.extend(*decorations.choose(&mut random).expect("not empty"));
                }
            }

            let lines = secret_lines(&file).expect("valid");
            let secrets: Vec<_> = lines.iter().map(|(_, secret)| secret).collect();
            assert_eq!(secrets, ["a#1", "b c"], "seed {seed}");
        }
    }
}
