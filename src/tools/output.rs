//! Writes to standard output: exact bytes, human-readable tables, or JSON.
//!
//! In text listings, each key and value is printed on one line without control characters, so that
//! stored data cannot inject terminal escape sequences or forge a line. This is lossless for JSON,
//! because control characters are white space outside strings and can be escaped inside them.
//!
//! All other output is exact in a pipe or file. On a terminal, [`Output`] escapes every control
//! character except line breaks and tabs, so that no command has to remember to do so.

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal as _, Stdout, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::builder::Styles;
use kvstore_core::types::as_text;
use serde_json::Value;

use super::document::{compact, fits_on_one_line, is_widely_readable};
use super::error::{Error, Result};
use super::notation::Notation;

/// Size of the output buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// Standard output of this process. This type does not hold the stdout lock, because `serve` also
/// writes its log there.
pub struct Output {
    writer: BufWriter<Stdout>,
    /// Whether control characters are escaped, because the output is a terminal.
    escapes: bool,
    pub notation: Notation,
}

impl Output {
    pub fn stdout() -> Self {
        let writer = BufWriter::with_capacity(BUFFER_BYTES, io::stdout());
        Self { writer, escapes: Self::is_terminal(), notation: Notation::Native }
    }

    /// True if standard output is a terminal.
    pub fn is_terminal() -> bool {
        io::stdout().is_terminal()
    }

    /// Writes `bytes` as they are, even to a terminal. Use [`Self::data`] for stored data.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.writer.write_all(bytes).map_err(|error| failed(&error))
    }

    /// Writes untrusted bytes. Control characters are escaped on a terminal, while a pipe or file
    /// receives the bytes unchanged.
    pub fn data(&mut self, bytes: &[u8]) -> Result<()> {
        if self.escapes { self.bytes(for_terminal(bytes).as_bytes()) } else { self.bytes(bytes) }
    }

    /// Writes a line, which is escaped on a terminal.
    pub fn line(&mut self, text: &str) -> Result<()> {
        self.data(text.as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes a JSON value on a line.
    pub fn json(&mut self, value: &Value) -> Result<()> {
        self.line(&value.to_string())
    }

    /// Writes rows in columns; the first row is the heading.
    pub fn table(&mut self, rows: &[Vec<String>]) -> Result<()> {
        let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max()
        };
        let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
        for row in rows {
            let cells: Vec<String> =
                row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            self.line(cells.join("  ").trim_end())?;
        }
        Ok(())
    }

    /// Flushes the buffer.
    pub fn finish(&mut self) -> Result<()> {
        self.writer.flush().map_err(|error| failed(&error))
    }
}

/// Prints a message to standard error, prefixing each line with the program name. The prefix is
/// coloured like clap's errors: only on a terminal, and not if `NO_COLOR` is set. Control
/// characters are escaped, because a message may quote a key or a value.
pub fn print_message(message: &str) {
    let styles = Styles::default();
    let style = styles.get_error();
    for line in for_terminal(message.as_bytes()).lines() {
        // A failure to write to standard error cannot be reported.
        let _ = writeln!(anstream::stderr(), "{style}kvstore:{style:#} {line}");
    }
}

/// Asks a question on standard error, and returns true if the user answers yes.
pub fn is_confirmed(question: &str) -> Result<bool> {
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| {
        Error::Failed(format!("cannot read the confirmation from standard input: {error}"))
    })?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

fn failed(error: &io::Error) -> Error {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Error::ClosedPipe;
    }
    Error::Failed(format!("cannot write to standard output: {error}"))
}

/// A stored value.
#[derive(PartialEq, Eq)]
pub enum Content {
    /// JSON text.
    Json(String),
    /// Any bytes.
    Raw(Vec<u8>),
}

/// The form of a raw value in a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RawForm {
    Base64,
    /// Text if the bytes are text, and otherwise base64.
    Text,
}

impl RawForm {
    fn text(self, bytes: &[u8]) -> Option<&str> {
        if self == Self::Text { as_text(bytes) } else { None }
    }
}

/// Extracts the value from any API message that has a `content` field.
macro_rules! content {
    ($module:ident, $content:expr) => {
        match $content {
            Some(kvstore_net::proto::v1::$module::Content::Value(text)) => {
                Some(Content::Json(text))
            }
            Some(kvstore_net::proto::v1::$module::Content::Raw(bytes)) => {
                Some(Content::Raw(bytes.into()))
            }
            None => None,
        }
    };
}

/// One key of a listing.
pub struct Item {
    pub key: String,
    /// `None` when only keys were requested.
    pub content: Option<Content>,
    pub version: u64,
    pub ttl: Option<u32>,
    pub lease: Option<u64>,
}

impl From<kvstore_net::proto::v1::GetResponse> for Item {
    fn from(item: kvstore_net::proto::v1::GetResponse) -> Self {
        let content = content!(get_response, item.content);
        Self { key: item.key, content, version: item.version, ttl: item.ttl, lease: item.lease }
    }
}

impl From<kvstore_net::proto::v1::Item> for Item {
    fn from(item: kvstore_net::proto::v1::Item) -> Self {
        let content = content!(item, item.content);
        Self { key: item.key, content, version: item.version, ttl: item.ttl, lease: item.lease }
    }
}

impl From<kvstore_net::proto::v1::ScanResponse> for Item {
    fn from(item: kvstore_net::proto::v1::ScanResponse) -> Self {
        let content = content!(scan_response, item.content);
        Self { key: item.key, content, version: item.version, ttl: item.ttl, lease: item.lease }
    }
}

impl From<kvstore_net::proto::v1::KeyVersion> for Item {
    fn from(item: kvstore_net::proto::v1::KeyVersion) -> Self {
        use kvstore_net::proto::v1::key_version;

        let content = match item.content {
            Some(key_version::Content::Value(text)) => Some(Content::Json(text)),
            Some(key_version::Content::Raw(bytes)) => Some(Content::Raw(bytes.into())),
            _ => None,
        };
        Self { key: item.key, content, version: item.version, ttl: item.ttl, lease: item.lease }
    }
}

impl Item {
    /// Formats the item as a single-line JSON object from which `batch` restores the exact bytes.
    ///
    /// `value` is the document. `text` is added with the exact bytes if `value` cannot preserve
    /// them. If common JSON parsers would fail on the document, only `text` is written, so that
    /// they can still read the rest of the listing.
    pub fn to_json(&self) -> String {
        self.to_json_with(RawForm::Base64)
    }

    /// Like [`Self::to_json`], but may write a raw value as the string `rawText`.
    pub fn to_json_with(&self, raw_form: RawForm) -> String {
        use std::fmt::Write as _;

        let mut line = format!("{{\"key\":{}", quoted(&self.key));
        match &self.content {
            Some(Content::Json(text)) => {
                let (readable, verbatim) = (is_widely_readable(text), fits_on_one_line(text));
                if readable {
                    line.push_str(",\"value\":");
                    line.push_str(&if verbatim { text.into() } else { compact(text) });
                }
                if !readable || !verbatim {
                    line.push_str(",\"text\":");
                    line.push_str(&quoted(text));
                }
            }
            Some(Content::Raw(bytes)) => {
                let _ = match raw_form.text(bytes) {
                    Some(text) => write!(line, ",\"rawText\":{}", quoted(text)),
                    None => write!(line, ",\"raw\":\"{}\"", BASE64.encode(bytes)),
                };
            }
            None => {}
        }

        let _ = write!(line, ",\"version\":{}", self.version);
        if let Some(ttl) = self.ttl {
            let _ = write!(line, ",\"ttl\":{ttl}");
        }
        if let Some(lease) = self.lease {
            // A string, because many JSON tools round 63-bit numbers.
            let _ = write!(line, ",\"lease\":\"{lease}\"");
        }
        line.push('}');
        line
    }

    /// Formats the key and value for display, separated by a tab.
    pub fn to_text(&self) -> String {
        Notation::Native.item(self, RawForm::Base64)
    }

    /// Like [`Self::to_text`], with a key that is already formatted.
    pub fn to_text_with(&self, key: &str, raw_form: RawForm) -> String {
        match &self.content {
            None => key.to_owned(),
            Some(Content::Json(text)) => format!("{key}\t{}", visible(text, true)),
            Some(Content::Raw(bytes)) => match raw_form.text(bytes) {
                Some(text) => format!("{key}\ttext:{}", visible(&text.replace('\\', r"\\"), false)),
                None => format!("{key}\traw:{}", BASE64.encode(bytes)),
            },
        }
    }
}

/// Returns `text` as a JSON string.
pub fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// Escapes the control characters in `text`. If `json` is set, line breaks and tabs become spaces.
pub fn visible(text: &str, json: bool) -> Cow<'_, str> {
    use std::fmt::Write as _;
    if !text.chars().any(char::is_control) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' | '\r' | '\t' if json => shown.push(' '),
            '\n' => shown.push_str("\\n"),
            '\r' => shown.push_str("\\r"),
            '\t' => shown.push_str("\\t"),
            c if c.is_control() => {
                let _ = write!(shown, "\\u{:04x}", u32::from(c));
            }
            c => shown.push(c),
        }
    }
    Cow::Owned(shown)
}

/// Escapes everything that a terminal could interpret as a command: C0 and C1 controls and DEL as
/// in JSON (`\u001b`), and bytes that are not UTF-8 as `\x9b`. Tabs and line breaks (LF or CRLF)
/// are kept, so that a formatted document stays readable.
fn for_terminal(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(c) = characters.next() {
            let is_line_break = c == '\n' || (c == '\r' && characters.peek() == Some(&'\n'));
            if c.is_control() && c != '\t' && !is_line_break {
                shown.push_str(&visible(c.encode_utf8(&mut [0; 4]), false));
            } else {
                shown.push(c);
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown
}

/// Formats a count: `1 entry`, `2 entries`.
pub fn count(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Converts a count to `u64`. The API sends counts as doubles, which are exact up to 2^53.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "`as` saturates, and counts are not negative"
)]
pub fn to_count(figure: f64) -> u64 {
    figure as u64
}

/// Formats a size in bytes: `1.5 MiB`.
#[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    units.iter().find(|(_, unit)| bytes >= *unit).map_or_else(
        || format!("{bytes} B"),
        |(name, unit)| format!("{:.1} {name}", bytes as f64 / *unit as f64),
    )
}

/// Formats an elapsed time: `3d 4h`, `5m 12s`.
pub fn age(seconds: f64) -> String {
    let seconds = to_count(seconds);
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, _, _) => format!("{hours}h {minutes}m"),
        _ => format!("{days}d {hours}h"),
    }
}

/// Formats a latency with up to three significant digits: `1.25s`, `12.5ms`, `3us`.
pub fn time(seconds: f64) -> String {
    let (amount, unit) = match seconds {
        s if s >= 1.0 => (s, "s"),
        s if s >= 1e-3 => (s * 1e3, "ms"),
        s => (s * 1e6, "us"),
    };
    let decimals = match amount {
        a if a >= 100.0 || unit == "us" => 0,
        a if a >= 10.0 => 1,
        _ => 2,
    };
    format!("{amount:.decimals$}{unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(content: Content) -> Item {
        Item {
            key: "a\"\n".to_owned(),
            content: Some(content),
            version: 7,
            ttl: Some(60),
            lease: None,
        }
    }

    #[test]
    fn an_item_is_one_line_that_keeps_every_byte() {
        for (content, line) in [
            (Content::Json("{ \"x\" : 1.0 }".to_owned()), r#""value":{ "x" : 1.0 }"#),
            (Content::Json("[1,\n2]".to_owned()), r#""value":[1,2],"text":"[1,\n2]""#),
            (Content::Json(" 1".to_owned()), r#""value":1,"text":" 1""#),
            (Content::Json("1e400".to_owned()), r#""text":"1e400""#),
            (Content::Raw(vec![0, 255]), r#""raw":"AP8=""#),
        ] {
            let expected = format!(r#"{{"key":"a\"\n",{line},"version":7,"ttl":60}}"#);
            assert_eq!(item(content).to_json(), expected);
        }
    }

    #[test]
    fn text_listing_has_no_control_characters() {
        let shown = item(Content::Json("{\n\"x\":\t\"\u{9b}31m\"}".to_owned())).to_text();
        assert_eq!(shown, "a\"\\n\t{ \"x\": \"\\u009b31m\"}");
        assert_eq!(item(Content::Raw(vec![27])).to_text(), "a\"\\n\traw:Gw==");
    }

    #[test]
    fn terminal_output_keeps_only_tabs_and_line_breaks() {
        assert_eq!(for_terminal("Köln\t1\r\n2\n".as_bytes()), "Köln\t1\r\n2\n");
        let shown = for_terminal(b"\0\x1b[2J\r\x7f\xc2\x9b\x9b\xc2");
        assert_eq!(shown, r"\u0000\u001b[2J\r\u007f\u009b\x9b\xc2");
    }

    #[test]
    fn sizes_and_ages_are_short() {
        assert_eq!((size(1_023), size(1_536)), ("1023 B".to_owned(), "1.5 KiB".to_owned()));
        assert_eq!((age(61.9), age(90_000.0)), ("1m 1s".to_owned(), "1d 1h".to_owned()));
        let times = [0.0, 3.2e-6, 0.001_25, 0.0125, 0.125, 5.0].map(time);
        assert_eq!(times, ["0us", "3us", "1.25ms", "12.5ms", "125ms", "5.00s"]);
    }
}
