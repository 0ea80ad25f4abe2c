//! Detects the format of the input, and runs the reader for that format.
//!
//! The encoding is never guessed, because text in one legacy encoding is usually valid in the others too.

use std::io::{self, BufRead, Read, Seek};

use kvstore_core::text::{Reader, UTF_8};

use super::csv::{ExportedTable, Table};
use super::event::{BadLine, Sink};
use super::objects::Objects;
use super::options::{Format, InputOptions};
use super::{binary, entry, foreign, hints, records};

/// Number of bytes at the start of the input that are searched for the format and the CSV header.
const HEAD_BYTES: u64 = 1 << 20;

/// White space, byte-order marks and the zero bytes of UTF-16.
const BLANK_BYTES: &[u8] = b" \t\r\n\0\xEF\xBB\xBF\xFE\xFF";

/// Everything that is needed to turn the input into events.
pub(super) struct Source {
    /// The command's options. [`Self::inspect`] fills in the detected format.
    pub(super) options: InputOptions,
    table: Option<Table>,
    exported_table: Option<ExportedTable>,
}

impl Source {
    pub(super) fn new(options: InputOptions) -> Self {
        Self { options, table: None, exported_table: None }
    }

    /// Detects what the options leave open, and rewinds `input`. Only native entries can be read
    /// without this step.
    pub(super) fn inspect(&mut self, input: &mut (impl Read + Seek)) -> Result<(), BadLine> {
        let start = head(&mut *input)?;
        let first = start.iter().find(|byte| !BLANK_BYTES.contains(byte));
        // A failed export at the start of a pipeline must not look like a successful import.
        if first.is_none() && (start.len() as u64) < HEAD_BYTES && !self.options.is_native() {
            return Err(BadLine { line: 1, message: "the input is empty".to_owned() });
        }
        binary::reject(&start)?;

        if self.options.key.is_some() && self.options.from.is_none() {
            let is_json = matches!(first, None | Some(b'{' | b'['));
            self.options.from = Some(if is_json { Format::Json } else { Format::Csv });
        }

        let is_csv = matches!(self.options.from, Some(Format::Csv | Format::KvstoreCsv));
        if is_csv {
            check_text(self.restart(input)?)?;
        }

        if self.options.from == Some(Format::KvstoreCsv) {
            self.exported_table =
                Some(ExportedTable::detect(&head(self.restart(input)?)?, &self.options)?);
        } else if is_csv && let Some(key) = &self.options.key {
            let mut table = Table::detect(&head(self.restart(input)?)?, key, &self.options)?;
            table.infer_types(self.restart(input)?)?;
            self.table = Some(table);
        }
        input.rewind().map_err(unreadable)
    }

    /// Reads `input` until its end, a syntax error, or an error from `sink`.
    pub(super) fn read(&self, input: &mut dyn Read, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        // Native entries are not inspected first.
        let mut start = Vec::new();
        Read::take(&mut *input, binary::SIGNATURE_BYTES)
            .read_to_end(&mut start)
            .map_err(unreadable)?;
        binary::reject(&start)?;

        let text = self.decode(start.as_slice().chain(input));
        let options = &self.options;
        if let Some(table) = &self.table {
            return table.read(text, sink);
        }
        if let Some(table) = &self.exported_table {
            return table.read(text, sink);
        }

        let objects = &mut Objects::new(text);
        match options.from {
            None => entry::read_all(objects, options, sink),
            Some(Format::Csv | Format::KvstoreCsv) => unreachable!("`inspect` detects the table"),
            Some(Format::Json | Format::Mongoexport | Format::Dynamodb) => {
                records::read(objects, options, sink)
            }
            Some(Format::Map) => foreign::read_map(objects, options, sink),
            Some(Format::Firestore) => foreign::firestore::read(objects, options, sink),
            Some(Format::Etcd) => foreign::etcd::read(objects, options, sink),
            Some(Format::Consul) => foreign::consul::read(objects, options, sink),
            Some(Format::RedisDump) => foreign::redis::read(objects, options, sink),
            Some(Format::Wrangler) => foreign::wrangler::read(objects, options, sink),
        }
    }

    fn decode<R: Read>(&self, input: R) -> Reader<R> {
        Reader::new(input, self.options.encoding.unwrap_or(UTF_8))
    }

    /// Returns the text of `input` from its start.
    fn restart<'a, R: Read + Seek>(&self, input: &'a mut R) -> Result<Reader<&'a mut R>, BadLine> {
        input.rewind().map_err(unreadable)?;
        Ok(self.decode(input))
    }
}

fn head(input: impl Read) -> Result<Vec<u8>, BadLine> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head).map_err(unreadable)?;
    Ok(head)
}

fn unreadable(error: io::Error) -> BadLine {
    BadLine { line: 1, message: hints::unreadable(&error) }
}

/// Checks that all of `text` can be decoded, because the detection of the CSV header cannot name the
/// line of an invalid byte.
fn check_text(mut text: impl BufRead) -> Result<(), BadLine> {
    let mut line = 1;
    loop {
        match text.skip_until(b'\n') {
            Ok(0) => return Ok(()),
            Ok(_) => line += 1,
            Err(error) => return Err(BadLine { line, ..unreadable(error) }),
        }
    }
}
