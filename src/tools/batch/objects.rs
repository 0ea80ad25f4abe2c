//! A streaming parser that splits the input into JSON objects. Objects may span one or more lines,
//! be elements of arrays, or be the data of server-sent events.
//!
//! Only one object is in memory at a time, regardless of the size of the input or an array. The
//! parser stops at the first invalid byte, so an unclosed object does not consume the lines after
//! it. Formats that put all records into one object are streamed with [`Objects::members`].

use std::io::{self, BufRead as _, Read};

use kvstore_api::json_syntax;
use kvstore_core::text;
use serde::Deserialize as _;
use serde_json::value::RawValue;

use super::event::{BadLine, Position};
use super::hints;

/// Maximum object size: the largest value that a node accepts (64 MiB) in base64, plus its key.
const OBJECT_BYTES_MAX: usize = 96 << 20;

/// Maximum number of bytes read from an invalid line to choose a hint.
const HINT_BYTES_MAX: usize = 1 << 10;

/// The unparsed text of an object or another value, with the position of its first byte.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) text: Box<RawValue>,
    pub(super) line: u64,
    column: u64,
    pub(super) in_array: bool,
}

impl Object {
    pub(super) fn position(&self) -> Position {
        Position { line: self.line, column: self.column }
    }

    /// Returns an error for this object. `at` is a 1-based line and column within its text.
    pub(super) fn bad(&self, at: Option<(usize, usize)>, message: &str) -> BadLine {
        let Some((line, column)) = at else {
            return self.position().bad(message);
        };
        let (line, column) = (line.max(1) as u64 - 1, column as u64);
        let column = if line == 0 { self.column + column.max(1) - 1 } else { column };
        BadLine { line: self.line + line, message: format!("column {column}: {message}") }
    }
}

/// The tokens that the parser expects next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParserState {
    /// An object or an array.
    Outside,
    /// The first element of an array, or its end.
    First,
    /// A comma, or the end of the array.
    After,
    /// The next element.
    Next,
}

/// Splits an input stream into objects.
pub(super) struct Objects<R> {
    input: Input<R>,
    place: ParserState,
}

impl<R: Read> Objects<R> {
    pub(super) fn new(text: text::Reader<R>) -> Self {
        Self {
            input: Input { text, line: 1, column: 0, left: 0, recent: [0; 2] },
            place: ParserState::Outside,
        }
    }

    /// Returns the next object, or `None` at the end of the input.
    pub(super) fn next(&mut self) -> Result<Option<Object>, BadLine> {
        loop {
            let Some(byte) = self.peek_token()? else {
                if self.place == ParserState::Outside {
                    return Ok(None);
                }
                return Err(self.input.bad("the input ends in the middle of an array"));
            };

            self.place = match (self.place, byte) {
                (ParserState::Outside | ParserState::First | ParserState::Next, b'{') => {
                    let in_array = self.place != ParserState::Outside;
                    let object = self.input.object(in_array)?;
                    self.place = if in_array { ParserState::After } else { ParserState::Outside };
                    return Ok(Some(object));
                }
                (ParserState::Outside, b'[') => ParserState::First,
                (ParserState::First | ParserState::After, b']') => ParserState::Outside,
                (ParserState::After, b',') => ParserState::Next,
                (ParserState::Next, b']') => {
                    return Err(self.position().bad(json_syntax::TRAILING_COMMA));
                }
                (ParserState::After, b'/' | b'#') => return Err(self.no_object(String::new())),
                (ParserState::After, _) => {
                    self.input.advance(byte);
                    return Err(self.input.bad("expected `,` or `]` after an element of an array"));
                }
                (ParserState::Outside, _) if self.input.column == 0 => {
                    self.event_field()?;
                    continue;
                }
                _ => return Err(self.no_object(String::new())),
            };
            self.input.advance(byte);
        }
    }

    /// Calls `visit` for each remaining object.
    pub(super) fn each(
        &mut self,
        mut visit: impl FnMut(Object) -> Result<(), BadLine>,
    ) -> Result<(), BadLine> {
        while let Some(object) = self.next()? {
            visit(object)?;
        }
        Ok(())
    }

    /// Consumes an object of any size. `visit` receives each member's name, and must consume the
    /// member's value.
    pub(super) fn members(
        &mut self,
        mut visit: impl FnMut(&mut Self, String) -> Result<(), BadLine>,
    ) -> Result<(), BadLine> {
        self.list("{", b'}', |objects| {
            let name = objects.value()?;
            let name = serde_json::from_str(name.text.get())
                .map_err(|_| name.bad(None, "expected a field name"))?;
            objects.literal(":")?;
            visit(objects, name)
        })
    }

    /// Consumes an array of any size, and calls `visit` for each element.
    pub(super) fn elements(
        &mut self,
        mut visit: impl FnMut(Object) -> Result<(), BadLine>,
    ) -> Result<(), BadLine> {
        self.list("[", b']', |objects| visit(objects.value()?))
    }

    /// Consumes comma-separated items between `open` and `close`.
    fn list(
        &mut self,
        open: &str,
        close: u8,
        mut item: impl FnMut(&mut Self) -> Result<(), BadLine>,
    ) -> Result<(), BadLine> {
        self.literal(open)?;
        let mut separator = "";
        while self.peek_token()? != Some(close) {
            self.literal(separator)?;
            item(self)?;
            separator = ",";
        }
        self.input.advance(close);
        Ok(())
    }

    /// Consumes any JSON value.
    pub(super) fn value(&mut self) -> Result<Object, BadLine> {
        if matches!(self.peek_token()?, Some(b'{' | b'[' | b'"')) {
            return self.input.object(false);
        }
        // The JSON parser would consume the byte after a number, so find the value's end here.
        let (start, mut text) = (self.position(), String::new());
        let previous = self.input.recent[1];
        while text.len() < OBJECT_BYTES_MAX
            && let Some(byte) = self.input.peek()?
            && (byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
        {
            self.input.advance(byte);
            text.push(char::from(byte));
        }
        let text = serde_json::from_str::<Box<RawValue>>(&text).map_err(|_| {
            let rest = self.input.read_rest_of_line().unwrap_or_default();
            start.bad(
                json_syntax::cause(previous, &format!("{text}{rest}"))
                    .unwrap_or("expected a JSON value"),
            )
        })?;
        Ok(Object { text, line: start.line, column: start.column, in_array: false })
    }

    /// Consumes white space and then exactly `text`.
    pub(super) fn literal(&mut self, text: &str) -> Result<(), BadLine> {
        self.peek_token()?;
        for byte in text.bytes() {
            if self.input.peek()? != Some(byte) {
                let position = self.position();
                let next = self.input.peek()?;
                let rest = self.input.read_rest_of_line()?;
                if let Some(message) = hints::comment(&rest) {
                    return Err(position.bad(&message));
                }

                let found = match next {
                    Some(_) => format!("{:?}", hints::excerpt(&rest)),
                    None => "the end of the input".to_owned(),
                };
                return Err(position.bad(&format!("expected `{text}`, found {found}")));
            }
            self.input.advance(byte);
        }
        Ok(())
    }

    /// Returns the position of the next byte.
    pub(super) fn position(&self) -> Position {
        Position { line: self.input.line, column: self.input.column + 1 }
    }

    /// Skips white space and peeks at the next byte. Also skips byte-order marks, because
    /// concatenated files have them in the middle.
    pub(super) fn peek_token(&mut self) -> Result<Option<u8>, BadLine> {
        loop {
            match self.input.peek()? {
                Some(byte @ (b' ' | b'\t' | b'\n' | b'\r' | 0xEF | 0xBB | 0xBF)) => {
                    self.input.advance(byte);
                }
                byte => return Ok(byte),
            }
        }
    }

    /// Skips the field name in a server-sent event line such as `data: {...}`. Skips the whole line
    /// if the field is not `data`.
    fn event_field(&mut self) -> Result<(), BadLine> {
        let mut name = String::new();
        while name.len() <= "event".len()
            && let Some(byte @ (b'a'..=b'z' | b':')) = self.input.peek()?
        {
            self.input.advance(byte);
            match (byte, name.as_str()) {
                (b':', "data") => return Ok(()),
                (b':', "" | "event" | "id" | "retry") => {
                    return self.input.skip_line();
                }
                _ => name.push(char::from(byte)),
            }
        }
        Err(self.no_object(name))
    }

    /// Returns the error for a line that does not contain an object. `begun` holds the bytes
    /// already consumed from the line.
    fn no_object(&mut self, begun: String) -> BadLine {
        let column = self.input.column + 1 - begun.len() as u64;
        let line = self.input.line;
        let rest = match self.input.read_rest_of_line() {
            Ok(rest) => begun + &rest,
            Err(bad) => return bad,
        };
        let hint = hints::no_object(&rest, (line, column) == (1, 1));
        BadLine { line, message: format!("column {column}: {hint}") }
    }
}

/// A text reader that tracks the position of the next byte.
struct Input<R> {
    text: text::Reader<R>,
    /// The current line, 1-based.
    line: u64,
    /// Bytes consumed from the current line.
    column: u64,
    /// The number of bytes that can still be read before the current object exceeds the size limit.
    left: usize,
    /// The last two consumed bytes that are not white space, which explain a syntax error.
    recent: [u8; 2],
}

impl<R: Read> Input<R> {
    fn peek(&mut self) -> Result<Option<u8>, BadLine> {
        match self.text.fill_buf() {
            Ok(ready) => Ok(ready.first().copied()),
            Err(error) => Err(self.unreadable(&error)),
        }
    }

    fn advance(&mut self, byte: u8) {
        self.text.consume(1);
        self.column += 1;
        if !byte.is_ascii_whitespace() {
            self.recent = [self.recent[1], byte];
        }
        if byte == b'\n' {
            (self.line, self.column) = (self.line + 1, 0);
        }
    }

    /// Consumes the object that begins at the next byte.
    fn object(&mut self, in_array: bool) -> Result<Object, BadLine> {
        let (line, column) = (self.line, self.column + 1);
        self.left = OBJECT_BYTES_MAX;
        let object =
            Box::<RawValue>::deserialize(&mut serde_json::Deserializer::from_reader(&mut *self));
        match object {
            Ok(text) => Ok(Object { text, line, column, in_array }),
            Err(error) if error.is_io() => Err(self.unreadable(&error.into())),
            Err(error) => {
                let text = error.to_string();
                let text = text.rsplit_once(" at line ").map_or(text.as_str(), |(text, _)| text);
                let begun = if line == self.line {
                    ""
                } else {
                    &format!("; the object begins in line {line}")
                };
                let position = Position { line: self.line, column: self.column };

                // The parser has consumed the first invalid byte.
                let [previous, invalid] = self.recent;
                let is_token = ["expected", "key must", "invalid number"]
                    .iter()
                    .any(|start| text.starts_with(start));
                let rest = self.read_rest_of_line().unwrap_or_default();
                let cause = json_syntax::cause(previous, &format!("{}{rest}", char::from(invalid)));
                let text = cause.filter(|_| is_token).unwrap_or(text);
                Err(BadLine {
                    line: position.line,
                    message: format!("column {}: {text}{begun}", position.column),
                })
            }
        }
    }

    /// Consumes the rest of the line.
    fn skip_line(&mut self) -> Result<(), BadLine> {
        while let Some(byte) = self.peek()?.filter(|byte| *byte != b'\n') {
            self.advance(byte);
        }
        Ok(())
    }

    /// Consumes and returns the rest of the line, up to `HINT_BYTES_MAX` bytes.
    fn read_rest_of_line(&mut self) -> Result<String, BadLine> {
        let mut seen = Vec::new();
        while seen.len() < HINT_BYTES_MAX
            && let Some(byte) = self.peek()?.filter(|byte| !matches!(byte, b'\n' | b'\r'))
        {
            self.advance(byte);
            seen.push(byte);
        }
        Ok(String::from_utf8_lossy(&seen).into_owned())
    }

    /// Returns an error at the position of the last byte consumed.
    fn bad(&self, message: &str) -> BadLine {
        BadLine { line: self.line, message: format!("column {}: {message}", self.column) }
    }

    fn unreadable(&self, error: &io::Error) -> BadLine {
        let message = hints::unreadable(error);
        BadLine { line: self.line, message: format!("column {}: {message}", self.column + 1) }
    }
}

/// Feeds the JSON parser one byte at a time, so that it never reads past the end of the object.
impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (Some(place), Some(byte)) =
            (buffer.first_mut(), self.text.fill_buf()?.first().copied())
        else {
            return Ok(0);
        };
        let too_long =
            || io::Error::other(format!("the object is longer than {OBJECT_BYTES_MAX} bytes"));
        self.left = self.left.checked_sub(1).ok_or_else(too_long)?;
        *place = byte;
        self.advance(byte);
        Ok(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits `text` into objects with their line numbers. Also returns the error, if any.
    fn cut(text: &str) -> (Vec<(u64, String)>, Option<String>) {
        let mut objects = Objects::new(text::Reader::new(text.as_bytes(), text::UTF_8));
        let mut found = Vec::new();
        loop {
            match objects.next() {
                Ok(Some(object)) => found.push((object.line, object.text.get().to_owned())),
                Ok(None) => return (found, None),
                Err(bad) => return (found, Some(format!("{}: {}", bad.line, bad.message))),
            }
        }
    }

    fn found(objects: &[(u64, &str)]) -> Vec<(u64, String)> {
        objects.iter().map(|(line, text)| (*line, (*text).to_owned())).collect()
    }

    #[test]
    fn objects_are_found_however_they_are_laid_out() {
        for (text, objects) in [
            ("", &[][..]),
            ("{}\n\n{\"a\":\n[{}]}{}", &[(1, "{}"), (3, "{\"a\":\n[{}]}"), (4, "{}")]),
            ("[]\r\n[{},\r\n {}]\r\n", &[(2, "{}"), (3, "{}")]),
            ("\u{feff}{}\n\u{feff}[{}]", &[(1, "{}"), (2, "{}")]),
            (": begins\nid: 7\ndata: {}\n\ndata:{}\n\n", &[(3, "{}"), (5, "{}")]),
        ] {
            assert_eq!(cut(text), (found(objects), None), "{text:?}");
        }
    }

    #[test]
    fn invalid_input_reports_line_and_column() {
        for (text, count, wrong) in [
            (
                "{}\n{\"a\":1\n{}",
                1,
                "3: column 1: expected `,` or `}`; the object begins in line 2",
            ),
            ("{}\n{\"a", 1, "2: column 3: EOF while parsing a string"),
            ("[{},{}", 2, "1: column 6: the input ends in the middle of an array"),
            ("[{} {}]", 1, "1: column 5: expected `,` or `]`"),
            ("[{},]", 1, "1: column 5: JSON does not allow a trailing comma"),
            ("[[{}]]", 0, "1: column 2: expected an object such as"),
            ("data {}", 0, "1: column 1: expected an object such as"),
            ("{} x", 1, "1: column 4: expected an object such as"),
            ("{}]", 1, "1: column 3: expected an object such as"),
        ] {
            let (objects, told) = cut(text);
            assert_eq!(objects.len(), count, "{text:?}");
            assert!(
                told.as_ref().is_some_and(|told| told.starts_with(wrong)),
                "{text:?}: {told:?}"
            );
        }
        let bytes = b"{\"k\":1}\n{\"k\":\"\xfc\"}".as_slice();
        let mut objects = Objects::new(text::Reader::new(bytes, text::UTF_8));
        assert!(objects.next().is_ok_and(|object| object.is_some()));
        let bad = objects.next().expect_err("no UTF-8");
        assert_eq!(bad.line, 2);
        assert!(
            bad.message.starts_with("column 7: the text is not valid UTF-8; "),
            "{}",
            bad.message
        );
    }
}
