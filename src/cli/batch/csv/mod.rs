//! Reads CSV as spreadsheets save it, and turns each row into a JSON object.
//!
//! The header is the first row that contains the key columns. That rule also determines the
//! delimiter, and skips any title above the table.

mod column;
mod rows;

use std::cmp::Reverse;
use std::collections::HashSet;
use std::io::BufRead;

use ::csv::StringRecord;

use self::column::Column;
use self::rows::{Dialect, Row, Rows};
use super::entry::{Content, Entry};
use super::event::{BadLine, Event, Position, Sink};
use super::fields::{is_number, quoted};
use super::hints;
use super::options::InputOptions;
use super::template::KeyTemplate;

/// The delimiters that are tried, in order of preference.
const DELIMITERS: &[u8] = b",;\t|";

/// Number of rows that are searched for the header.
const HEADER_ROWS_MAX: usize = 20;

/// The layout of a CSV file.
pub(super) struct Table {
    dialect: Dialect,
    header: Row,
    has_title: bool,
    columns: Vec<Column>,
    key: KeyTemplate,
    /// The index of the `--value` column.
    value: Option<usize>,
}

impl Table {
    /// Finds the header in `head`, which is the start of the text.
    pub(super) fn detect(
        head: &[u8],
        key: &KeyTemplate,
        options: &InputOptions,
    ) -> Result<Self, BadLine> {
        let mut candidates = header_candidates(head);
        let missing = |row: &Row| key.fields().find(|name| index_of(&row.cells, name).is_err());
        let names = |row: &Row| row.cells.iter().filter(|cell| !cell.trim().is_empty()).count();
        let find = |names_min: usize| {
            candidates.iter().position(|(_, row)| missing(row).is_none() && names(row) >= names_min)
        };
        // Prefer a row with several names, because a title can equal the name of the key column.
        let found = find(2).or_else(|| find(1));
        let Some(first_line) = candidates.first().map(|(_, row)| row.line) else {
            return Err(BadLine { line: 1, message: "there is no valid CSV header".to_owned() });
        };
        let (dialect, header) = candidates.swap_remove(found.unwrap_or(0));
        let bad = |message| BadLine { line: header.line, message };
        for name in key.fields() {
            index_of(&header.cells, name).map_err(bad)?;
        }
        let value = options.value.as_ref().map(|name| index_of(&header.cells, name));
        let value = value.transpose().map_err(bad)?;
        let column = |name: &str| Column::new(name.trim(), options.numbers, dialect.delimiter);
        let columns = header.cells.iter().map(column).collect();
        let has_title = header.line > first_line;
        Ok(Self { dialect, header, has_title, columns, key: key.clone(), value })
    }

    /// Reads all of `text` to infer the column types, and names the unnamed columns that have data.
    pub(super) fn infer_types(&mut self, text: impl BufRead) -> Result<(), BadLine> {
        let mut rows = Rows::new(text, self.dialect);
        while let Some(row) = rows.next()? {
            if row.line > self.header.line && self.checked_key(&row.cells).is_ok() {
                for (column, cell) in self.columns.iter_mut().zip(&row.cells) {
                    column.observe(row.line, cell);
                }
            }
        }
        let mut names = HashSet::new();
        for (index, column) in self.columns.iter_mut().enumerate() {
            if column.name.is_empty() && !column.is_empty() {
                column.name = format!("column{}", index + 1);
            }
            if !column.name.is_empty() && !names.insert(column.name.clone()) {
                let message =
                    format!("two columns are named {:?}; rename one of them", column.name);
                return Err(BadLine { line: self.header.line, message });
            }
        }
        Ok(())
    }

    pub(super) fn read(&self, text: impl BufRead, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        let header_line = self.header.line;
        if self.has_title {
            sink(Event::Warning(format!(
                "the header is in line {header_line}; the lines above it are ignored"
            )))?;
        }
        for warning in self.columns.iter().filter_map(Column::warning) {
            sink(Event::Warning(warning))?;
        }
        let mut rows = Rows::new(text, self.dialect);
        while let Some(Row { line, cells }) = rows.next()? {
            if line > header_line {
                sink(Event::record(Position { line, column: 1 }, self.entry(&cells)))?;
            }
        }
        Ok(())
    }

    fn entry(&self, cells: &StringRecord) -> Result<Entry, String> {
        let key = self.checked_key(cells)?;
        let value = if let Some(index) = self.value {
            self.columns[index].json(cells.get(index).unwrap_or_default())
        } else {
            let named =
                self.columns.iter().zip(cells).filter(|(column, _)| !column.name.is_empty());
            let members = named
                .map(|(column, cell)| format!("{}:{}", quoted(&column.name), column.json(cell)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        };
        Ok(Entry { key, content: Content::Json(value), ttl: None })
    }

    /// Checks that a row matches the header, and returns its key.
    fn checked_key(&self, cells: &StringRecord) -> Result<String, String> {
        let header = &self.header.cells;
        let mut unmatched = header.iter().skip(cells.len()).chain(cells.iter().skip(header.len()));
        if unmatched.any(|cell| !cell.trim().is_empty()) {
            return Err(format!(
                "expected {} cells as in the header, found {}",
                header.len(),
                cells.len()
            ));
        }
        // Concatenated files repeat the header, possibly with a byte-order mark.
        if cells.iter().map(|cell| cell.trim_matches(['\u{feff}', '"'])).eq(header) {
            return Err("the row repeats the header".to_owned());
        }
        self.key.render(|name| {
            let cell = cells.get(index_of(header, name)?).unwrap_or_default().trim();
            if (cell.contains("E+") || cell.contains("e+")) && is_number(&cell.replace(',', ".")) {
                return Err(format!(
                    "the key column {name:?} has {cell}, which is how spreadsheets round long numbers; format the column as text and export it again"
                ));
            }
            Ok(cell.to_owned())
        })
    }
}

/// Parses the first rows with every possible dialect. Returns them by line, and for each line those
/// with the most cells first.
fn header_candidates(head: &[u8]) -> Vec<(Dialect, Row)> {
    // Excel reads the delimiter from a first line such as `sep=;`.
    let first = head.strip_prefix(b"\"").unwrap_or(head);
    let is_declared = first.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"sep="));
    let declared = first.get(4..5).filter(|delimiter| is_declared && delimiter.is_ascii());
    let mut candidates = Vec::new();
    for &delimiter in declared.unwrap_or(DELIMITERS) {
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
fn index_of(header: &StringRecord, name: &str) -> Result<usize, String> {
    let names = || header.iter().map(str::trim);
    names()
        .position(|column| column == name)
        .or_else(|| names().position(|column| column.eq_ignore_ascii_case(name)))
        .ok_or_else(|| {
            format!(
                "there is no column {name:?}; read as a CSV header, the line has {}",
                hints::names(names())
            )
        })
}
