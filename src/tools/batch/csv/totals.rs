//! Recognizes the rows of totals that spreadsheets add to a table. They are still imported, because
//! "Total" can also be a name.

use ::csv::StringRecord;

use crate::batch::hints::excerpt;

/// Common labels of such rows, in lower case.
const LABELS: &[&str] = &[
    "total",
    "totals",
    "subtotal",
    "grand total",
    "sum",
    "average",
    "summe",
    "gesamt",
    "gesamtsumme",
    "ergebnis",
    "gesamtergebnis",
    "somme",
    "suma",
    "totale",
    "totaal",
    "итого",
    "合计",
    "总计",
    "合計",
];

/// Returns a warning if the first non-empty cell of a row is a label such as `Total:`. In the last
/// row, more words may follow, as in `Total sales`.
pub(super) fn warning(line: u64, cells: &StringRecord, is_last: bool) -> Option<String> {
    let cell = cells.iter().map(str::trim).find(|cell| !cell.is_empty())?;
    let text = cell.trim_matches([':', '*', ' ']).to_lowercase();

    let mut suffixes = LABELS.iter().filter_map(|label| text.strip_prefix(label));
    let is_total =
        suffixes.any(|rest| rest.is_empty() || (is_last && rest.starts_with([' ', ':'])));
    is_total.then(|| {
        format!(
            "line {line} ({:?}) looks like a row of totals, but is read as a record; if it is not data, remove the row and delete any key that was stored for it",
            excerpt(cell)
        )
    })
}
