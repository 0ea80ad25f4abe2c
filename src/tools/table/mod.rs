//! The CSV format of `--output csv`, which `batch --from kvstore-csv` reads back (docs/import.md).
//! The console writes the same format, and `tests/fixtures/csv-cells.json` has examples for both.

pub(crate) mod cell;
pub(crate) mod column;
mod writer;

pub use self::writer::{CsvExport, print_table};
