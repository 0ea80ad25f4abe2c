//! Detects the format of the input, and runs the reader for that format.
//!
//! A legacy encoding is never guessed, because text in one of them is usually valid in the others too.

use std::io::{self, BufRead as _, Read, Seek};

use encoding_rs::Encoding;
use encoding_rs_io::DecodeReaderBytesBuilder;
use kvstore_storage::util::text;

use super::csv::{ExportedTable, Table};
use super::event::{BadLine, Sink};
use super::objects::Objects;
use super::options::{Format, InputOptions};
use super::{binary, entry, foreign, records};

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
            let is_json = matches!(first, None | Some(b'{' | b'[')) || is_commented_json(&start);
            self.options.from = Some(if is_json { Format::Json } else { Format::Csv });
        }

        let is_csv = matches!(self.options.from, Some(Format::Csv | Format::KvstoreCsv));
        if is_csv || self.options.encoding.is_some() {
            check_text(self.restart(input)?, self.options.encoding)?;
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
        let mut input = start.as_slice().chain(input);

        let input = self.transcode(&mut input);
        let options = &self.options;
        if let Some(table) = &self.table {
            return table.read(text::Reader::new(input), sink);
        }
        if let Some(table) = &self.exported_table {
            return table.read(text::Reader::new(input), sink);
        }

        let objects = &mut Objects::new(input);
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

    fn transcode<'a>(&self, input: &'a mut dyn Read) -> Box<dyn Read + 'a> {
        match self.options.encoding {
            None => Box::new(input),
            encoding => Box::new(
                DecodeReaderBytesBuilder::new().encoding(encoding).bom_override(true).build(input),
            ),
        }
    }

    /// Returns the text of `input` from its start.
    fn restart<'a>(&self, input: &'a mut (impl Read + Seek)) -> Result<Text<'a>, BadLine> {
        input.rewind().map_err(unreadable)?;
        Ok(text::Reader::new(self.transcode(input)))
    }
}

/// UTF-8 text. Its buffer always holds complete characters.
type Text<'a> = text::Reader<Box<dyn Read + 'a>>;

fn head(input: impl Read) -> Result<Vec<u8>, BadLine> {
    let mut head = Vec::new();
    input.take(HEAD_BYTES).read_to_end(&mut head).map_err(unreadable)?;
    Ok(head)
}

/// True if JSON records follow the comments or the Markdown fence at the start of the input. A
/// bracket alone is not enough, because a CSV row under the header `#id,name` may begin with one.
fn is_commented_json(start: &[u8]) -> bool {
    let is_kept = |byte: &u8| matches!(byte, b'\r' | b'\n') || !BLANK_BYTES.contains(byte);
    let text: String = start.iter().copied().filter(is_kept).map(char::from).collect();

    let mut rest = text.trim_start();
    loop {
        let comment = if rest.starts_with("/*") {
            rest.split_once("*/")
        } else if ["//", "#", "```"].iter().any(|marker| rest.starts_with(marker)) {
            rest.split_once(['\r', '\n'])
        } else {
            None
        };
        let Some((_, after)) = comment else { break };
        rest = after.trim_start();
    }

    let record = rest.strip_prefix('[').unwrap_or(rest).trim_start();
    record.strip_prefix('{').is_some_and(|members| members.trim_start().starts_with('"'))
}

fn unreadable(error: io::Error) -> BadLine {
    BadLine { line: 1, message: format!("cannot be read: {error}") }
}

/// Checks that all of `text` can be decoded. The transcoder for `encoding` does not fail on invalid
/// bytes but substitutes U+FFFD, so that character counts as an error.
fn check_text(mut text: Text<'_>, encoding: Option<&'static Encoding>) -> Result<(), BadLine> {
    let mut line = 1;
    loop {
        let ready = text
            .fill_buf()
            .map_err(|error| BadLine { line, message: format!("{error}, or use --encoding") })?;
        let length = ready.len();
        if length == 0 {
            return Ok(());
        }
        for character in String::from_utf8_lossy(ready).chars() {
            line += u64::from(character == '\n');
            if let (char::REPLACEMENT_CHARACTER, Some(encoding)) = (character, encoding) {
                let message = format!(
                    "the text is not valid {}; use --encoding to name its encoding",
                    encoding.name()
                );
                return Err(BadLine { line, message });
            }
        }
        text.consume(length);
    }
}
