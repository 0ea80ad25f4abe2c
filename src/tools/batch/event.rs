//! The events that every input format produces.

use std::fmt;

use super::entry::Entry;

/// An input error and its line number.
#[derive(Debug, Clone)]
pub(super) struct BadLine {
    pub(super) line: u64,
    pub(super) message: String,
}

impl BadLine {
    /// Formats the error for the input `name`.
    pub(super) fn located(&self, name: &str) -> String {
        format!("{name}:{}: {}", self.line, self.message)
    }
}

/// The 1-based position at which a record begins. The column distinguishes the records of an array
/// that is on one line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    pub(super) line: u64,
    pub(super) column: u64,
}

impl Position {
    pub(super) fn bad(self, message: &str) -> BadLine {
        let message = match self.column {
            1 => message.to_owned(),
            column => format!("column {column}: {message}"),
        };
        BadLine { line: self.line, message }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.column {
            1 => write!(f, "line {}", self.line),
            column => write!(f, "line {}, column {column}", self.line),
        }
    }
}

#[derive(Debug)]
pub(super) enum Event {
    Entry(Position, Entry),
    /// A key that has already expired.
    Expired,
    /// A record that cannot be stored. Unlike after a syntax error, the next record can be read.
    Invalid(BadLine),
    /// An assumption about the input, or data that is left out. Equal warnings are printed once.
    Warning(String),
}

impl Event {
    /// Returns the event for the record at `position`.
    pub(super) fn record(position: Position, entry: Result<Entry, String>) -> Self {
        match entry {
            Ok(entry) if entry.key.is_empty() => {
                Self::Invalid(position.bad("missing key: \"key\" is empty"))
            }
            Ok(entry) => Self::Entry(position, entry),
            Err(message) => Self::Invalid(position.bad(&message)),
        }
    }
}

/// Consumes events in input order. An error stops the reader.
pub(super) type Sink<'a> = dyn FnMut(Event) -> Result<(), BadLine> + 'a;
