//! Names the common causes of JSON syntax errors, for which a parser reports only what it expected.

/// The cause of the error in `[1,]`.
pub const TRAILING_COMMA: &str = "JSON does not allow a trailing comma";

/// The number of bytes that suffice to recognize every cause.
const LOOKAHEAD_BYTES: usize = 16;

/// Names a common cause of a JSON syntax error. `rest` begins at the invalid byte, and `previous` is
/// the last byte before it that is not white space.
pub fn cause(previous: u8, rest: &str) -> Option<&'static str> {
    let begins = |words: &[&str]| words.iter().any(|word| rest.starts_with(word));
    if previous == b'\\' {
        // The error is an invalid escape inside a string.
        None
    } else if previous == b',' && begins(&["}", "]"]) {
        Some(TRAILING_COMMA)
    } else if begins(&["NaN", "Infinity", "-Infinity"]) {
        Some("JSON has no NaN or Infinity; write null or a string")
    } else if begins(&["True", "False", "None", "undefined"]) {
        Some("the literals of JSON are true, false and null")
    } else if begins(&["'"]) {
        Some("JSON strings need double quotes")
    } else if begins(&["//", "/*", "#"]) {
        Some("JSON does not allow comments")
    } else if begins(&["ObjectId(", "ISODate(", "NumberLong("]) {
        Some("this is MongoDB shell syntax, not JSON; export the collection with `mongoexport`")
    } else {
        None
    }
}

/// Formats an error from parsing `json`, followed by its cause if that is known.
pub(crate) fn explain(error: &serde_json::Error, json: &[u8]) -> String {
    let lines = json.split_inclusive(|&byte| byte == b'\n');
    let line_start: usize = lines.take(error.line().saturating_sub(1)).map(<[u8]>::len).sum();
    let offset = error.column().checked_sub(1).map(|column| line_start + column);

    explain_at(error, json, offset.filter(|_| error.is_syntax()))
}

/// Like [`explain`], for a parser that reports the offset of the invalid byte.
pub(crate) fn explain_at(
    error: &dyn std::fmt::Display,
    json: &[u8],
    offset: Option<usize>,
) -> String {
    let known = offset.and_then(|offset| {
        let (before, rest) = json.split_at_checked(offset)?;
        let previous = before.trim_ascii_end().last().copied().unwrap_or_default();
        cause(previous, &String::from_utf8_lossy(&rest[..rest.len().min(LOOKAHEAD_BYTES)]))
    });

    known.map_or_else(|| error.to_string(), |known| format!("{error} ({known})"))
}
