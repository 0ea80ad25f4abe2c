//! Reads CSV as spreadsheets save it, and turns each row into a JSON object.

mod column;
mod exported;
mod header;
mod rows;
mod totals;

use std::collections::HashSet;
use std::io::BufRead;

use ::csv::StringRecord;

use self::column::Column;
pub(super) use self::exported::ExportedTable;
use self::header::{DELIMITERS, Header, index_of};
use self::rows::{Dialect, Row, Rows};
use super::entry::{Content, Entry};
use super::event::{BadLine, Event, Position, Sink};
use super::fields::{is_number, quoted};
use super::options::InputOptions;
use super::template::KeyTemplate;
use crate::output::count;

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
        let Header { dialect, row: header, has_title } = Header::detect(head, key, &options.csv)?;
        let bad = |message| BadLine { line: header.line.max(1), message };
        let value = options.value.as_ref().map(|name| index_of(&header.cells, name));
        let value = value.transpose().map_err(bad)?;
        let column = |name: &str| Column::new(name.trim(), options, dialect.delimiter);
        let columns = header.cells.iter().map(column).collect();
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
                return Err(BadLine { line: self.header.line.max(1), message });
            }
        }
        Ok(())
    }

    pub(super) fn read(&self, text: impl BufRead, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        let header_line = self.header.line;
        if self.has_title {
            sink(Event::Warning(title_warning(header_line)))?;
        }
        for warning in self.columns.iter().filter_map(Column::warning) {
            sink(Event::Warning(warning))?;
        }

        let width = self
            .columns
            .iter()
            .rposition(|column| !column.name.is_empty())
            .map_or(0, |last| last + 1);
        let mut padded_rows = 0;
        let mut first_padded = None;
        let mut first_total = None;
        let mut last_record = None;
        let mut rows = Rows::new(text, self.dialect);
        while let Some(Row { line, cells }) = rows.next()? {
            if line <= header_line {
                continue;
            }
            let entry = self.entry(&cells);
            if entry.is_ok() && cells.len() < width {
                padded_rows += 1;
                first_padded.get_or_insert(line);
            }
            if entry.is_ok() {
                first_total = first_total.or_else(|| totals::warning(line, &cells, false));
                last_record = Some(Row { line, cells });
            }
            sink(Event::record(Position { line, column: 1 }, entry))?;
        }

        let last_total = last_record.and_then(|row| totals::warning(row.line, &row.cells, true));
        for warning in first_total.into_iter().chain(last_total) {
            sink(Event::Warning(warning))?;
        }

        if let Some(line) = first_padded {
            sink(Event::Warning(format!(
                "{} fewer than {width} cells, first in line {line}; the missing cells are read as empty",
                count(padded_rows, "row has", "rows have")
            )))?;
        }
        Ok(())
    }

    fn entry(&self, cells: &StringRecord) -> Result<Entry, String> {
        let key = self.checked_key(cells)?;
        let value = if let Some(index) = self.value {
            self.columns[index].json(cells.get(index).unwrap_or_default())
        } else {
            let cells = cells.iter().chain(std::iter::repeat(""));
            let named =
                self.columns.iter().zip(cells).filter(|(column, _)| !column.name.is_empty());
            let members = named
                .map(|(column, cell)| format!("{}:{}", quoted(&column.name), column.json(cell)));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        };
        Ok(Entry { key, content: Content::Json(value), ttl: None })
    }

    /// Checks that a row fits the header, and returns its key.
    fn checked_key(&self, cells: &StringRecord) -> Result<String, String> {
        let header = &self.header.cells;
        let is_stray = cells.len() == 1 && header.len() > 1 && is_stray_text(&cells[0]);
        if is_stray || cells.iter().skip(header.len()).any(|cell| !cell.trim().is_empty()) {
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

fn title_warning(header_line: u64) -> String {
    format!("the header is in line {header_line}; the lines above it are ignored")
}

/// True for a line that must not be padded to a row: a comment, a Markdown fence, a footer such as
/// `(3 rows)`, or a row with another delimiter.
fn is_stray_text(line: &str) -> bool {
    line.starts_with(['#', '`', '(']) || line.bytes().any(|byte| DELIMITERS.contains(&byte))
}
