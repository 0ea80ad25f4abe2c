//! Converts between JSON values and CSV cells.
//!
//! A cell that is valid JSON is that value, and any other cell is a string. Unlike in an ordinary CSV
//! import, the type therefore depends on no other cell. A leading apostrophe keeps a spreadsheet from
//! evaluating a formula or rounding an id.

use serde::de::IgnoredAny;

use crate::document::compact;
use crate::output::quoted;

/// Spreadsheets display and save an integer with this many digits in scientific notation.
const ROUNDED_DIGITS: usize = 12;

/// Returns the cell for the valid JSON text `json`.
pub(crate) fn encode(json: &str) -> String {
    let json = compact(json);
    if is_long_integer(&json) {
        return format!("'{json}");
    }

    // A string with an unpaired surrogate cannot be decoded, and stays JSON.
    match serde_json::from_str::<String>(&json) {
        Ok(text) => encode_text(&text),
        Err(_) => escape_semicolons(&json),
    }
}

/// Returns the cell for a string.
pub(crate) fn encode_text(text: &str) -> String {
    let is_unprintable = |it: char| it.is_control() && !matches!(it, '\t' | '\n');
    // A spreadsheet that expects another delimiter ignores the quotes, and starts a cell in the text.
    let hides_formula = text.split([';', '\t', '\n']).skip(1).any(starts_formula);
    if hides_formula || text.contains(is_unprintable) || is_long_integer(text) {
        return escape_semicolons(&quoted(text));
    }

    let is_plain = text
        .starts_with(|it: char| !it.is_whitespace() && !matches!(it, '\'' | '\u{feff}'))
        && !starts_formula(text)
        && !is_numeric(text.trim_end())
        && decode(text, true).is_some_and(|json| json == quoted(text));
    if is_plain { text.to_owned() } else { format!("'{text}") }
}

/// Returns the JSON text of a cell, or `None` if it is empty. It also accepts what a spreadsheet makes
/// of booleans and, with `has_decimal_comma`, of decimals.
pub(crate) fn decode(cell: &str, has_decimal_comma: bool) -> Option<String> {
    if cell.is_empty() {
        return None;
    }
    if let Some(text) = cell.strip_prefix('\'') {
        return Some(if is_long_integer(text) { text.to_owned() } else { quoted(text) });
    }

    let json = match cell {
        _ if ["true", "false"].iter().any(|it| cell.eq_ignore_ascii_case(it)) => {
            cell.to_ascii_lowercase()
        }
        _ if has_decimal_comma && is_numeric(cell) => cell.replace(',', "."),
        _ => cell.to_owned(),
    };
    let is_json = serde_json::from_str::<IgnoredAny>(&json).is_ok();
    Some(if is_json { restore_semicolons(&json) } else { quoted(cell) })
}

/// Like [`decode`], for a cell that must be a string. Other values are taken as they are written.
pub(crate) fn decode_text(cell: &str) -> String {
    let json = decode(cell, false).unwrap_or_default();
    serde_json::from_str(&json)
        .unwrap_or_else(|_| cell.strip_prefix('\'').unwrap_or(cell).to_owned())
}

fn is_long_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    digits.len() >= ROUNDED_DIGITS
        && !digits.starts_with('0')
        && digits.bytes().all(|it| it.is_ascii_digit())
}

/// True if a spreadsheet may read `text` as a number, as it does with `007`, `1,5` and `12E3`.
fn is_numeric(text: &str) -> bool {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let has_only = |part: &str, separators: &[char]| {
        let part = part.trim_start_matches(['+', '-']);
        part.contains(|it: char| it.is_ascii_digit())
            && part.chars().all(|it| it.is_ascii_digit() || separators.contains(&it))
    };
    has_only(mantissa, &['.', ',']) && has_only(exponent, &[])
}

fn starts_formula(text: &str) -> bool {
    let text = text.trim_start_matches([' ', '"']);
    text.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

/// Escapes each semicolon that precedes a formula. Compact JSON has no other delimiter but commas,
/// which the cell's quotes protect.
fn escape_semicolons(json: &str) -> String {
    let mut parts = json.split(';');
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        escaped.push_str(if starts_formula(part) { "\\u003b" } else { ";" });
        escaped.push_str(part);
    }
    escaped
}

/// Reverses [`escape_semicolons`]. An escaped backslash does not start an escape.
fn restore_semicolons(json: &str) -> String {
    let parts: Vec<_> = json.split(r"\\").map(|part| part.replace(r"\u003b", ";")).collect();
    parts.join(r"\\")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    #[test]
    fn cells_match_the_shared_examples() {
        let examples = include_str!("../../../tests/fixtures/csv-cells.json");
        let examples: Vec<(String, String)> = serde_json::from_str(examples).expect("pairs");
        for (json, cell) in examples {
            assert_eq!(encode(&json), cell, "{json}");
        }
    }

    proptest! {
        #[test]
        fn strings_read_back_and_start_no_formula(
            text in r#"([-=+@;'", \t\r\n.eE0a\[\]]|1|\\|u003b|TRUE|null|123456789012){0,5}"#,
            has_decimal_comma: bool,
        ) {
            for value in [Value::from(text.as_str()), Value::from(vec![text.as_str()])] {
                let cell = encode(&value.to_string());
                prop_assert!(!starts_formula(&cell) || cell.starts_with('"'), "{cell}");
                prop_assert!(!cell.split([';', '\t', '\r', '\n']).skip(1).any(starts_formula), "{cell}");

                let json = decode(&cell, has_decimal_comma).expect("the cell is not empty");
                prop_assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON"), value);
            }
            prop_assert_eq!(decode_text(&encode_text(&text)), text);
        }

        #[test]
        fn numbers_keep_their_digits(json in r"-?[1-9][0-9]{0,30}(\.[0-9]{1,20})?(e-?[0-9])?") {
            prop_assert_eq!(decode(&encode(&json), true), Some(json));
        }
    }
}
