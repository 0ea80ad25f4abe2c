//! Detects the delimiter and the column names of a CSV file.
//!
//! The header is the first row that contains the key columns. That rule also determines the
//! delimiter, and skips any title above the table. Without a header, the delimiter is the character
//! that splits the first rows evenly.

use std::cmp::Reverse;

use ::csv::StringRecord;

use super::rows::{Dialect, Row, Rows};
use crate::batch::event::BadLine;
use crate::batch::hints;
use crate::batch::options::CsvOptions;
use crate::batch::template::KeyTemplate;

/// The delimiters that are tried, in order of preference.
pub(super) const DELIMITERS: &[u8] = b",;\t|";

pub(super) const NO_HEADER_HINT: &str =
    "; if the file has no header, add --columns NAMES or --no-header";

/// Number of rows that are searched for the header.
const HEADER_ROWS_MAX: usize = 20;

pub(super) struct Header {
    pub(super) dialect: Dialect,
    /// The column names. The data begins after this row's line, which can be 0.
    pub(super) row: Row,
    pub(super) has_title: bool,
}

impl Header {
    /// Finds or generates the header for `head`, which is the start of the text.
    pub(super) fn detect(
        head: &[u8],
        key: &KeyTemplate,
        options: &CsvOptions,
    ) -> Result<Self, BadLine> {
        let candidates = candidates(head, options.delimiter);
        if candidates.is_empty() {
            return Err(BadLine { line: 1, message: "there is no valid CSV row".to_owned() });
        }

        let is_generated = options.no_header || !options.columns.is_empty();
        let header = if is_generated {
            Self::generate(&candidates, &options.columns)?
        } else {
            Self::find(candidates, key)
        };

        for name in key.fields() {
            let Err(mut message) = index_of(&header.row.cells, name) else { continue };
            if let Some(hint) = hints::key_template(name) {
                message.push_str(&hint);
            } else if !is_generated {
                message.push_str(NO_HEADER_HINT);
            }
            return Err(BadLine { line: header.row.line.max(1), message });
        }
        Ok(header)
    }

    /// Returns the row that has the key columns, or else the first row.
    fn find(mut candidates: Vec<(Dialect, Row)>, key: &KeyTemplate) -> Self {
        let has_keys = |row: &Row| key.fields().all(|name| index_of(&row.cells, name).is_ok());
        let names = |row: &Row| row.cells.iter().filter(|cell| !cell.trim().is_empty()).count();
        // With a wrong delimiter, the line `user,role` is one cell that matches `--key user,role`.
        let is_merged = |row: &Row| {
            candidates.iter().any(|(_, other)| other.line == row.line && names(other) > 1)
        };

        // Prefer a row with several names, because a title can equal the name of the key column.
        let found = candidates
            .iter()
            .position(|(_, row)| has_keys(row) && names(row) > 1)
            .or_else(|| candidates.iter().position(|(_, row)| has_keys(row) && !is_merged(row)));

        let first_line = candidates[0].1.line;
        let (dialect, row) = candidates.swap_remove(found.unwrap_or(0));
        Self { dialect, has_title: row.line > first_line, row }
    }

    /// Returns a header with `names`, or with numbered columns if `names` is empty.
    fn generate(candidates: &[(Dialect, Row)], names: &[String]) -> Result<Self, BadLine> {
        let line = candidates[0].1.line;
        let widths = |dialect: Dialect| {
            let rows =
                candidates.iter().filter(move |(other, _)| other.delimiter == dialect.delimiter);
            rows.map(|(_, row)| row.cells.len())
        };
        let width = |dialect| widths(dialect).max().unwrap_or(1);
        let score = |dialect| {
            let split_rows = widths(dialect).filter(|cells| *cells > 1).count();
            let is_even = widths(dialect).min() == Some(width(dialect));
            (split_rows, width(dialect) == names.len(), is_even)
        };

        let first_rows = candidates.iter().filter(|(_, row)| row.line == line);
        let mut dialects: Vec<Dialect> = first_rows.map(|(dialect, _)| *dialect).collect();
        dialects.sort_by_key(|dialect| Reverse(score(*dialect)));
        let dialect = dialects[0];
        if let Some(&other) = dialects.get(1)
            && score(other) == score(dialect)
            && width(dialect) > 1
        {
            let message = format!(
                "the delimiter could be {:?} or {:?}; name it with --delimiter",
                char::from(dialect.delimiter),
                char::from(other.delimiter)
            );
            return Err(BadLine { line, message });
        }

        let cells: StringRecord = if names.is_empty() {
            (1..=width(dialect)).map(|number| format!("column{number}")).collect()
        } else {
            names.iter().collect()
        };
        Ok(Self { dialect, row: Row { line: line - 1, cells }, has_title: false })
    }
}

/// Parses the first rows with every possible dialect. Returns them by line, and for each line those
/// with the most cells first.
fn candidates(head: &[u8], explicit: Option<u8>) -> Vec<(Dialect, Row)> {
    // Excel reads the delimiter from a first line such as `sep=;`.
    let first = head.strip_prefix(b"\"").unwrap_or(head);
    let is_declared = first.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"sep="));
    let declared = first.get(4..5).filter(|delimiter| is_declared && delimiter.is_ascii());

    let mut candidates = Vec::new();
    for &delimiter in explicit.as_ref().map(std::slice::from_ref).or(declared).unwrap_or(DELIMITERS)
    {
        let rows = |dialect| {
            let mut rows = Rows::new(head, dialect);
            // Invalid quoting means that the delimiter is wrong, or is reported by a later pass.
            std::iter::from_fn(move || rows.next().ok().flatten()).take(HEADER_ROWS_MAX)
        };
        let [plain, padded] = [false, true].map(|is_padded| Dialect { delimiter, is_padded });
        for row in rows(plain).skip(usize::from(declared.is_some())) {
            if row.cells.len() > 1 && row.cells.iter().skip(1).all(|cell| cell.starts_with(' ')) {
                candidates
                    .extend(rows(padded).find(|it| it.line == row.line).map(|it| (padded, it)));
            } else {
                candidates.push((plain, row));
            }
        }
    }

    candidates.sort_by_key(|(_, row)| (row.line, Reverse(row.cells.len())));
    candidates
}

/// Finds a column by its name. Letter case matters only if there is an exact match.
pub(super) fn index_of(header: &StringRecord, name: &str) -> Result<usize, String> {
    let names = || header.iter().map(str::trim);
    names()
        .position(|column| column == name)
        .or_else(|| names().position(|column| column.eq_ignore_ascii_case(name)))
        .ok_or_else(|| {
            format!("there is no column {name:?}; the CSV header has {}", hints::names(names()))
        })
}
