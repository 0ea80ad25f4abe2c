//! Splits CSV text into rows with the `csv` crate, and adds three things that the crate lacks:
//! exact line numbers for all kinds of line ending, a size limit, and an error for unbalanced
//! quotes, which would otherwise merge rows silently.

use std::io::{self, BufRead, Read};

use ::csv::{Reader, ReaderBuilder, StringRecord};

use crate::batch::event::BadLine;

/// Maximum row size, which is the largest value that a node can accept.
const ROW_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    /// True if spaces after a delimiter are padding, as in `id, name`.
    pub(super) is_padded: bool,
}

pub(super) struct Row {
    /// The line on which the row begins.
    pub(super) line: u64,
    pub(super) cells: StringRecord,
}

pub(super) struct Rows<R>(Reader<Lines<R>>);

impl<R: BufRead> Rows<R> {
    pub(super) fn new(text: R, dialect: Dialect) -> Self {
        let lines = Lines {
            text,
            dialect,
            line: 1,
            previous: 0,
            in_quotes: false,
            row: Vec::new(),
            row_line: 1,
        };
        let mut builder = ReaderBuilder::new();
        Self(
            builder
                .delimiter(dialect.delimiter)
                .has_headers(false)
                .flexible(true)
                .from_reader(lines),
        )
    }

    /// Returns the next row that is not blank.
    pub(super) fn next(&mut self) -> Result<Option<Row>, BadLine> {
        let mut cells = StringRecord::new();
        loop {
            let read = self.0.read_record(&mut cells);
            let lines = self.0.get_mut();
            let line = lines.row_line;
            if !read.map_err(|error| BadLine { line, message: error.to_string() })? {
                return Ok(None);
            }
            if !is_well_quoted(&lines.row, &cells) {
                let message = "a quoted cell is not closed, or has text after its closing quote; write a quote inside a cell as \"\"";
                return Err(BadLine { line, message: message.to_owned() });
            }
            lines.row.clear();
            lines.in_quotes = false;
            if cells.iter().any(|cell| !cell.trim().is_empty()) {
                return Ok(Some(Row { line, cells }));
            }
        }
    }
}

/// True if every cell that begins with a quote in the text `row` is quoted as in RFC 4180.
fn is_well_quoted(mut row: &[u8], cells: &StringRecord) -> bool {
    for cell in cells {
        let mut length = cell.len();
        if row.starts_with(b"\"") {
            let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
            if !row.starts_with(quoted.as_bytes()) {
                return false;
            }
            length = quoted.len();
        }
        row = row.get(length + 1..).unwrap_or_default();
    }
    true
}

/// Feeds the parser one line at a time, so that it never reads past the current row.
struct Lines<R> {
    text: R,
    dialect: Dialect,
    line: u64,
    /// The last byte that the parser received.
    previous: u8,
    in_quotes: bool,
    /// The text of the current row.
    row: Vec<u8>,
    row_line: u64,
}

impl<R: BufRead> Read for Lines<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.row.len() > ROW_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the row is longer than {ROW_BYTES_MAX} bytes; is a quote not closed?"
            )));
        }

        let mut length = 0;
        while length < buffer.len()
            && let Some(byte) = self.text.fill_buf()?.first().copied()
        {
            self.text.consume(1);
            let begins_cell = self.previous == self.dialect.delimiter && !self.in_quotes;
            if byte == b' ' && begins_cell && self.dialect.is_padded {
                continue;
            }

            let ends_line = matches!(byte, b'\r' | b'\n');
            if self.row.is_empty() {
                self.row_line = self.line;
            }
            if !(ends_line && self.row.is_empty()) {
                self.row.push(byte);
            }

            self.line += u64::from(ends_line && (self.previous, byte) != (b'\r', b'\n'));
            self.in_quotes ^= byte == b'"';
            self.previous = byte;

            buffer[length] = byte;
            length += 1;
            if ends_line {
                break;
            }
        }
        Ok(length)
    }
}
