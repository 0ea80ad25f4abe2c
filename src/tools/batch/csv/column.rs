//! Infers whether a CSV column holds numbers or booleans, and converts its cells to JSON.
//!
//! The type belongs to the column and not to the cell, so that a field has the same type in every
//! document. For example, the postal code `01067` makes all postal codes strings.

use crate::batch::fields::{is_number, quoted};
use crate::batch::hints::excerpt;
use crate::batch::options::{InputOptions, Numbers};

/// A line number and an excerpt of the cell in that line.
type Example = (u64, String);

/// The handling of a column whose cells are all `true` or `false`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Booleans {
    Convert,
    Warn,
}

#[derive(Default)]
pub(super) struct Column {
    pub(super) name: String,
    numbers: Option<Numbers>,
    /// `None` once a cell is not a boolean, or if the user asked for strings.
    booleans: Option<Booleans>,
    /// True while a point may be a thousands separator, as in the German `1.234`.
    point_may_group: bool,
    /// True if some cell is a number, in the selected style or with a decimal comma.
    has_numbers: bool,
    first_text: Option<Example>,
    first_grouped: Option<Example>,
}

impl Column {
    pub(super) fn new(name: &str, options: &InputOptions, delimiter: u8) -> Self {
        let numbers = options.numbers;
        let booleans = if options.csv.booleans {
            Some(Booleans::Convert)
        } else {
            (numbers != Some(Numbers::None)).then_some(Booleans::Warn)
        };

        // Spreadsheets avoid the comma as a delimiter in the locales that have a decimal comma.
        let point_may_group = numbers.is_none() && delimiter != b',';
        Self { name: name.to_owned(), numbers, booleans, point_may_group, ..Self::default() }
    }

    pub(super) fn observe(&mut self, line: u64, cell: &str) {
        let cell = cell.trim();
        if cell.is_empty() {
            return;
        }
        if !is_boolean(cell) {
            self.booleans = None;
        }
        if self.number(cell).is_none() {
            self.has_numbers |= self.numbers.is_none() && with_decimal_point(cell).is_some();
            self.first_text.get_or_insert_with(|| (line, excerpt(cell)));
            return;
        }
        self.has_numbers = true;
        if let Some((integer, fraction)) = cell.trim_start_matches('-').split_once('.') {
            self.point_may_group &= integer.len() <= 3
                && integer != "0"
                && fraction.len() == 3
                && !fraction.contains(['e', 'E']);
            self.first_grouped.get_or_insert_with(|| (line, excerpt(cell)));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.has_numbers && self.first_text.is_none()
    }

    /// Returns a cell that prevents the column from being numeric.
    fn counterexample(&self) -> Option<&Example> {
        self.first_text.as_ref().or(self.first_grouped.as_ref().filter(|_| self.point_may_group))
    }

    /// Returns a warning if the column contains numbers or booleans but is stored as strings.
    pub(super) fn warning(&self) -> Option<String> {
        if self.booleans == Some(Booleans::Warn) && !self.is_empty() {
            return Some(format!(
                "column {:?} is read as strings; add --booleans to store true and false as booleans",
                self.name
            ));
        }

        let (line, cell) = self.counterexample().filter(|_| self.has_numbers)?;
        let advice = if self.first_text.is_none() {
            "; if that is a decimal point, add --numbers point"
        } else if self.numbers.is_none() && may_be_code(cell) {
            "; if that is a number, add --numbers point"
        } else if with_decimal_point(cell).is_some() {
            "; if that is a decimal comma, add --numbers comma"
        } else {
            ""
        };
        Some(format!(
            "column {:?} is read as strings, because line {line} has {cell:?}{advice}",
            self.name
        ))
    }

    pub(super) fn json(&self, cell: &str) -> String {
        if self.booleans == Some(Booleans::Convert) && !self.is_empty() {
            return match cell.trim() {
                "" => "null".to_owned(),
                word if is_boolean(word) => word.to_ascii_lowercase(),
                _ => quoted(cell),
            };
        }

        if !self.has_numbers || self.counterexample().is_some() {
            return quoted(cell);
        }
        match cell.trim() {
            "" => "null".to_owned(),
            digits => self.number(digits).unwrap_or_else(|| quoted(cell)),
        }
    }

    fn number(&self, cell: &str) -> Option<String> {
        match self.numbers {
            None if may_be_code(cell) => None,
            None | Some(Numbers::Point) => is_number(cell).then(|| cell.to_owned()),
            Some(Numbers::Comma) => with_decimal_point(cell),
            Some(Numbers::None) => None,
        }
    }
}

fn is_boolean(cell: &str) -> bool {
    cell.eq_ignore_ascii_case("true") || cell.eq_ignore_ascii_case("false")
}

/// True for a number such as `12E3`, which may be a product code or a hash. Spreadsheets write an
/// exponent with a sign.
fn may_be_code(cell: &str) -> bool {
    cell.contains(['e', 'E']) && !cell.contains(['.', '+', '-']) && is_number(cell)
}

/// Converts a number with an optional decimal comma to JSON.
fn with_decimal_point(cell: &str) -> Option<String> {
    Some(cell.replace(',', ".")).filter(|number| !cell.contains('.') && is_number(number))
}
