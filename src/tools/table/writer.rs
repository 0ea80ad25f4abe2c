//! Prints items and totals as CSV.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::os::fd::AsFd as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvstore_core::types::as_text;

use super::cell::{encode, encode_text};
use super::column::Column;
use crate::batch::fields::Fields;
use crate::error::{Error, Result};
use crate::output::{Content, Item, Output};

/// The most columns for members. A document that would add more is written whole into one cell.
const COLUMNS_MAX: usize = 1_000;

/// Prints items as the rows of a table.
pub struct CsvExport(Layout);

enum Layout {
    /// The columns are known, so each row is printed at once.
    Chosen { pointers: Vec<String>, has_header: bool },
    /// Any row may add a column, so the rows wait in a temporary file as lists of numbered cells.
    Discovered { positions: HashMap<Column, usize>, rows: BufWriter<File> },
}

impl CsvExport {
    /// Returns an export of projections on `pointers`. Without pointers, it has only keys.
    pub const fn of_fields(pointers: Vec<String>) -> Self {
        Self(Layout::Chosen { pointers, has_header: false })
    }

    /// Returns an export with a column for each top-level member of any document.
    pub fn of_documents() -> Result<Self> {
        let rows = BufWriter::new(tempfile::tempfile().map_err(spool_error)?);
        Ok(Self(Layout::Discovered { positions: HashMap::from([(Column::Key, 0)]), rows }))
    }

    /// Adds the row of `item`.
    pub fn push(&mut self, item: &Item, output: &mut Output) -> Result<()> {
        self.start(output)?;
        match &mut self.0 {
            Layout::Chosen { pointers, .. } => {
                let projection = members(item).unwrap_or_default();
                let cell = |pointer: &String| {
                    let member = projection.iter().find(|(name, _)| name == pointer);
                    member.map_or_default(|(_, json)| encode(json))
                };
                print_row(
                    std::iter::once(encode_text(&item.key)).chain(pointers.iter().map(cell)),
                    output,
                )
            }
            Layout::Discovered { positions, rows } => {
                let mut row = Vec::new();
                for (column, cell) in cells(item, positions) {
                    let next = positions.len();
                    row.push((*positions.entry(column).or_insert(next), cell));
                }
                serde_json::to_writer(&mut *rows, &row)
                    .map_err(|error| spool_error(error.into()))?;
                rows.write_all(b"\n").map_err(spool_error)
            }
        }
    }

    /// Prints the header of chosen columns, unless it has been printed.
    fn start(&mut self, output: &mut Output) -> Result<()> {
        let Layout::Chosen { pointers, has_header: has_header @ false } = &mut self.0 else {
            return Ok(());
        };
        *has_header = true;
        print_header(
            std::iter::once(Column::Key).chain(pointers.iter().map(|it| Column::at(it))),
            output,
        )
    }

    /// Prints whatever has not been printed yet.
    pub fn finish(mut self, output: &mut Output) -> Result<()> {
        self.start(output)?;
        let Layout::Discovered { positions, rows } = self.0 else { return Ok(()) };

        let mut columns: Vec<_> = positions.into_iter().collect();
        columns.sort_by_key(|(_, position)| *position);
        print_header(columns.iter().map(|(column, _)| column.clone()), output)?;

        let mut file = rows.into_inner().map_err(|error| spool_error(error.into_error()))?;
        file.rewind().map_err(spool_error)?;
        for line in BufReader::new(file).lines() {
            let cells = serde_json::from_str::<Vec<(usize, String)>>(&line.map_err(spool_error)?);
            let mut row = vec![String::new(); columns.len()];
            for (position, cell) in cells.map_err(|error| spool_error(error.into()))? {
                row[position] = cell;
            }
            print_row(row.into_iter(), output)?;
        }
        Ok(())
    }
}

/// Prints a table whose columns are JSON Pointers, and whose cells are JSON text.
pub fn print_table(
    pointers: &[String],
    rows: &[Vec<Option<String>>],
    output: &mut Output,
) -> Result<()> {
    print_header(pointers.iter().map(|it| Column::at(it)), output)?;
    for row in rows {
        print_row(row.iter().map(|json| json.as_deref().map_or_default(encode)), output)?;
    }
    Ok(())
}

/// Returns the names and the JSON text of the members, if the value is an object.
fn members(item: &Item) -> Option<Vec<(String, &str)>> {
    let Some(Content::Json(text)) = &item.content else { return None };
    Fields::parse(text.trim_start()).ok().map(|fields| fields.0)
}

/// Returns the non-empty cells of an item's row. `known` has the columns of the earlier rows.
fn cells(item: &Item, known: &HashMap<Column, usize>) -> Vec<(Column, String)> {
    let members = members(item).unwrap_or_default().into_iter();
    let mut cells: Vec<_> =
        members.map(|(name, json)| (Column::Field(vec![name]), encode(json))).collect();

    let added = cells.iter().filter(|(column, _)| !known.contains_key(column)).count();
    if cells.is_empty() || (added > 0 && known.len() + added > COLUMNS_MAX) {
        cells = Vec::from_iter(item.content.as_ref().map(whole_value));
    }

    cells.push((Column::Key, encode_text(&item.key)));
    cells.extend(item.ttl.map(|ttl| (Column::Ttl, ttl.to_string())));
    cells.extend(item.lease.map(|lease| (Column::Lease, encode(&lease.to_string()))));
    cells
}

fn whole_value(content: &Content) -> (Column, String) {
    match content {
        Content::Json(text) => (Column::at(""), encode(text)),
        Content::Raw(bytes) => match as_text(bytes) {
            Some(text) => (Column::RawText, encode_text(text)),
            None => (Column::Raw, encode_text(&BASE64.encode(bytes))),
        },
    }
}

fn print_header(columns: impl Iterator<Item = Column>, output: &mut Output) -> Result<()> {
    // Excel needs a byte-order mark to detect UTF-8, but the programs in a pipeline do not expect one.
    let stdout = io::stdout().as_fd().try_clone_to_owned().map(File::from);
    if stdout.and_then(|file| file.metadata()).is_ok_and(|it| it.is_file()) {
        output.bytes("\u{feff}".as_bytes())?;
    }
    print_row(columns.map(|column| encode_text(&column.name())), output)
}

/// Prints a row as in RFC 4180. Cells with another common delimiter are quoted too, so that programs
/// detect the comma.
fn print_row(cells: impl Iterator<Item = String>, output: &mut Output) -> Result<()> {
    let quote = |cell: String| {
        if cell.contains([',', '"', '\n', ';', '\t', '|']) {
            format!("\"{}\"", cell.replace('"', "\"\""))
        } else {
            cell
        }
    };
    output.line(&cells.map(quote).collect::<Vec<_>>().join(","))
}

#[expect(clippy::needless_pass_by_value, reason = "the signature fits `map_err`")]
fn spool_error(error: io::Error) -> Error {
    Error::Failed(format!(
        "cannot buffer the rows in a temporary file: {error}; set TMPDIR, or choose the columns with --fields"
    ))
}
