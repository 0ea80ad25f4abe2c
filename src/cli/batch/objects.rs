//! Cuts the input into JSON objects. They may stand on one line or several, in arrays, or in
//! server-sent events.
//!
//! Memory holds one object at a time, however long the input or an array is. The parser stops at
//! the first wrong byte, so an unclosed object does not swallow the lines after it.

use std::io::{self, BufRead as _, Read};

use serde::Deserialize as _;
use serde_json::value::RawValue;

use super::hints;
use crate::util::text;

/// Largest object. A node accepts values of at most 64 MiB. This is such a value in base64, with
/// room for its key.
const OBJECT_BYTES_MAX: usize = 96 << 20;

/// Most bytes of a line that are read to choose a hint.
const LOOK_BYTES_MAX: usize = 1 << 10;

/// The place and the reason of an early end.
#[derive(Debug)]
pub(super) struct BadLine {
    pub(super) line: u64,
    pub(super) message: String,
}

/// An object as it is written, with the place of its first byte.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) text: Box<RawValue>,
    pub(super) line: u64,
    column: u64,
    pub(super) in_array: bool,
}

impl Object {
    /// Refuses the object. `at` is a line and column of its text, both from 1.
    pub(super) fn bad(&self, at: Option<(usize, usize)>, message: &str) -> BadLine {
        let Some((line, column)) = at else {
            return BadLine { line: self.line, message: message.to_owned() };
        };
        let (line, column) = (line.max(1) as u64 - 1, column as u64);
        let column = if line == 0 { self.column + column.max(1) - 1 } else { column };
        BadLine { line: self.line + line, message: format!("column {column}: {message}") }
    }
}

/// The characters that may come next.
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

/// Cuts objects out of an input.
pub(super) struct Objects<R> {
    input: Input<R>,
    place: ParserState,
}

impl<R: Read> Objects<R> {
    pub(super) fn new(input: R) -> Self {
        let text = text::Reader::new(input);
        Self { input: Input { text, line: 1, column: 0, left: 0 }, place: ParserState::Outside }
    }

    /// Gives the next object; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Object>, BadLine> {
        loop {
            let Some(byte) = self.next_sign()? else {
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

    /// Returns the next byte after white space without taking it. Skips byte-order marks too:
    /// joined files have them in the middle.
    fn next_sign(&mut self) -> Result<Option<u8>, BadLine> {
        loop {
            match self.input.peek()? {
                Some(byte @ (b' ' | b'\t' | b'\n' | b'\r' | 0xEF | 0xBB | 0xBF)) => {
                    self.input.advance(byte);
                }
                byte => return Ok(byte),
            }
        }
    }

    /// Skips the name of a field of server-sent events. The whole line is skipped if the field is
    /// not `data`.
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

    /// Refuses a line that has something else in place of an object. `begun` holds the bytes
    /// already taken from it.
    fn no_object(&mut self, begun: String) -> BadLine {
        let column = self.input.column + 1 - begun.len() as u64;
        let line = self.input.line;
        let rest = match self.input.look() {
            Ok(rest) => begun + &rest,
            Err(bad) => return bad,
        };
        BadLine { line, message: format!("column {column}: {}", hints::no_object(&rest)) }
    }
}

/// Text that tracks the position of its next byte.
struct Input<R> {
    text: text::Reader<R>,
    /// From 1.
    line: u64,
    /// Bytes of the line taken so far.
    column: u64,
    /// Most bytes that the object may still have.
    left: usize,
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
        if byte == b'\n' {
            (self.line, self.column) = (self.line + 1, 0);
        }
    }

    /// Takes the object that begins at the next byte.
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
                Err(self.bad(&format!("{text}{begun}")))
            }
        }
    }

    /// Takes the line to its end.
    fn skip_line(&mut self) -> Result<(), BadLine> {
        while let Some(byte) = self.peek()?.filter(|byte| *byte != b'\n') {
            self.advance(byte);
        }
        Ok(())
    }

    /// Takes some more of the line.
    fn look(&mut self) -> Result<String, BadLine> {
        let mut seen = Vec::new();
        while seen.len() < LOOK_BYTES_MAX
            && let Some(byte) = self.peek()?.filter(|byte| !matches!(byte, b'\n' | b'\r'))
        {
            self.advance(byte);
            seen.push(byte);
        }
        Ok(String::from_utf8_lossy(&seen).into_owned())
    }

    /// Refuses the last byte taken.
    fn bad(&self, message: &str) -> BadLine {
        BadLine { line: self.line, message: format!("column {}: {message}", self.column) }
    }

    fn unreadable(&self, error: &io::Error) -> BadLine {
        let wrong = error.get_ref().and_then(|cause| cause.downcast_ref::<text::DecodeError>());
        let message = wrong.map_or_else(|| format!("cannot be read: {error}"), ToString::to_string);
        BadLine { line: self.line, message: format!("column {}: {message}", self.column + 1) }
    }
}

/// The parser reads through this, one byte at a time, and no byte beyond the object.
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

    /// Cuts `text` into objects with their lines, and gives the refusal at its end.
    fn cut(text: &str) -> (Vec<(u64, String)>, Option<String>) {
        let mut objects = Objects::new(text.as_bytes());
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
    fn what_is_no_object_is_told_with_its_place() {
        for (text, count, wrong) in [
            (
                "{}\n{\"a\":1\n{}",
                1,
                "3: column 1: expected `,` or `}`; the object begins in line 2",
            ),
            ("{}\n{\"a", 1, "2: column 3: EOF while parsing a string"),
            ("[{},{}", 2, "1: column 6: the input ends in the middle of an array"),
            ("[{} {}]", 1, "1: column 5: expected `,` or `]`"),
            ("[{},]", 1, "1: column 5: expected an object such as"),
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
        let mut objects = Objects::new(bytes);
        assert!(objects.next().is_ok_and(|object| object.is_some()));
        let bad = objects.next().expect_err("no UTF-8");
        assert_eq!(bad.line, 2);
        assert!(bad.message.starts_with("column 7: byte 0xFC is not UTF-8; "), "{}", bad.message);
    }
}
