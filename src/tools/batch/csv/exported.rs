//! Reads the tables that kvstore itself exports ([`crate::table`]), also after a spreadsheet has saved
//! them.

use std::io::BufRead;

use ::csv::StringRecord;

use super::header::{Header, index_of};
use super::rows::{Row, Rows};
use crate::batch::entry::{self, Entry};
use crate::batch::event::{BadLine, Event, Position, Sink};
use crate::batch::fields::quoted;
use crate::batch::options::InputOptions;
use crate::batch::template::KeyTemplate;
use crate::table::cell::{decode, decode_text};
use crate::table::column::Column;

/// The deepest field that a column may name, which is also a node's limit.
const DEPTH_MAX: usize = 128;

/// The layout of an exported table.
pub(in crate::batch) struct ExportedTable {
    header: Header,
    /// `None` for a column without a name.
    columns: Vec<Option<Column>>,
    key: KeyTemplate,
    lease_ttl: Option<u32>,
}

/// The path of a field, and its JSON text.
type Member<'a> = (&'a [String], String);

impl ExportedTable {
    /// Finds the header in `head`, which is the start of the text.
    pub(in crate::batch) fn detect(head: &[u8], options: &InputOptions) -> Result<Self, BadLine> {
        let key = options.key.clone().unwrap_or_else(|| KeyTemplate::field("key"));
        let header = Header::detect(head, &key, &options.csv).map_err(|mut bad| {
            bad.message = bad
                .message
                .replace(super::header::NO_HEADER_HINT, "; name the key column with --key");
            bad
        })?;

        let column = |cell: &str| (!cell.is_empty()).then(|| Column::parse(&decode_text(cell)));
        let columns: Vec<_> = header.row.cells.iter().map(column).collect();
        check_columns(&columns).map_err(|message| BadLine { line: header.row.line, message })?;
        Ok(Self { header, columns, key, lease_ttl: options.lease_ttl })
    }

    pub(in crate::batch) fn read(
        &self,
        text: impl BufRead,
        sink: &mut Sink<'_>,
    ) -> Result<(), BadLine> {
        if self.header.has_title {
            sink(Event::Warning(super::title_warning(self.header.row.line)))?;
        }
        let is_field = |column: &Column| matches!(column, Column::Field(path) if !path.is_empty());
        if self.columns.iter().flatten().any(is_field) {
            let warning =
                "each row replaces a whole document, so members without a column are removed";
            sink(Event::Warning(warning.to_owned()))?;
        }

        let mut rows = Rows::new(text, self.header.dialect);
        while let Some(Row { line, cells }) = rows.next()? {
            if line > self.header.row.line {
                sink(Event::record(Position { line, column: 1 }, self.entry(&cells)))?;
            }
        }
        Ok(())
    }

    /// Converts a row to a native entry, which has the same rules for values, TTLs and leases.
    fn entry(&self, cells: &StringRecord) -> Result<Entry, String> {
        let header = &self.header.row.cells;
        if cells.iter().map(|cell| cell.trim_start_matches('\u{feff}')).eq(header) {
            return Err("the row repeats the header".to_owned());
        }
        let key = self.key.render(|name| {
            Ok(decode_text(cells.get(index_of(header, name)?).unwrap_or_default()))
        })?;

        let has_decimal_comma = self.header.dialect.delimiter != b',';
        let mut native = vec![format!(r#""key":{}"#, quoted(&key))];
        let mut members = Vec::new();
        let mut values = 0;
        for (position, cell) in cells.iter().enumerate() {
            let Some(json) = decode(cell, has_decimal_comma) else { continue };
            match self.columns.get(position).and_then(Option::as_ref) {
                None => return Err(format!("column {} has a value, but no name", position + 1)),
                Some(Column::Key) => {}
                Some(Column::Field(path)) if !path.is_empty() => members.push((&path[..], json)),
                Some(column @ (Column::Ttl | Column::Lease)) => {
                    native.push(format!(r#""{}":{json}"#, column.name()));
                }
                Some(column) => {
                    let is_raw = !matches!(column, Column::Field(_));
                    let json = if is_raw { quoted(&decode_text(cell)) } else { json };
                    native.push(format!(r#""{}":{json}"#, column.name()));
                    values += 1;
                }
            }
        }

        if values + usize::from(!members.is_empty()) > 1 {
            return Err("the row has several values; fill either its fields, or one of value, rawText and raw".to_owned());
        }
        if values == 0 {
            native.push(format!(r#""value":{}"#, object(&members)));
        }
        entry::parse_line(&format!("{{{}}}", native.join(",")), self.lease_ttl)
    }
}

/// Rejects columns from which no document can be rebuilt.
fn check_columns(columns: &[Option<Column>]) -> Result<(), String> {
    let mut names: Vec<_> = columns.iter().flatten().map(Column::name).collect();
    names.sort();
    if let Some([name, _]) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("two columns are named {name:?}; remove one of them"));
    }
    if columns.iter().flatten().all(|it| matches!(it, Column::Key | Column::Ttl | Column::Lease)) {
        return Err("the table has keys, but no values".to_owned());
    }

    let paths = columns.iter().flatten().filter_map(|column| match column {
        Column::Field(path) if !path.is_empty() => Some(path),
        _ => None,
    });
    let mut paths: Vec<_> = paths.collect();
    paths.sort();

    let name = |path: &[String]| Column::Field(path.to_vec()).name();
    if let Some(pair) = paths.windows(2).find(|pair| pair[1].starts_with(pair[0])) {
        return Err(format!(
            "the column {:?} is part of {:?}; remove one of them",
            name(pair[1]),
            name(pair[0])
        ));
    }
    if paths.iter().any(|path| path.len() > DEPTH_MAX) {
        return Err(format!("a column names a field that is more than {DEPTH_MAX} levels deep"));
    }
    match paths.iter().find(|path| path[1..].iter().any(|it| it.parse::<usize>().is_ok())) {
        Some(path) => Err(format!(
            "the column {:?} may be an element of an array, which cannot be rebuilt; export the whole array",
            name(path)
        )),
        None => Ok(()),
    }
}

/// Builds the object of `members`, in the order of the columns. No path is a prefix of another.
fn object(members: &[Member<'_>]) -> String {
    let mut seen = std::collections::HashSet::new();
    let mut texts = Vec::new();
    for (path, json) in members.iter().filter(|(path, _)| seen.insert(&path[0])) {
        let value = if path.len() == 1 {
            json.clone()
        } else {
            let nested = members.iter().filter(|(other, _)| other[0] == path[0]);
            object(&nested.map(|(other, json)| (&other[1..], json.clone())).collect::<Vec<_>>())
        };
        texts.push(format!("{}:{value}", quoted(&path[0])));
    }
    format!("{{{}}}", texts.join(","))
}
