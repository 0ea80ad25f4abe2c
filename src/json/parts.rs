//! Reads several parts of a document in one pass.

use crate::Field;
use crate::scan::{Cursor, skip_space, skip_value};

/// A set of positions in a list of fields, with one bit for each.
type FieldSet = u32;

/// Sets each of `parts` to what [`select`](crate::select) returns for the pointer of the field at
/// the same position. Pointers may overlap.
///
/// # Panics
///
/// If there are more than 31 fields, or fewer parts than fields.
pub fn select_fields<'a>(document: &'a [u8], fields: &[Field], parts: &mut [Option<&'a [u8]>]) {
    assert!(fields.len() < FieldSet::BITS as usize, "each field has a bit");

    let all = (1 << fields.len()) - 1;
    Search { document, fields, parts }.descend(skip_space(document, 0), 0, all);
}

struct Search<'a, 's> {
    document: &'a [u8],
    fields: &'s [Field],
    parts: &'s mut [Option<&'a [u8]>],
}

impl Search<'_, '_> {
    /// Visits the value at `at`, to which the first `depth` tokens of the `wanted` fields lead.
    /// Returns the end of that value.
    fn descend(&mut self, at: usize, depth: usize, wanted: FieldSet) -> usize {
        let mut deeper = 0;
        for position in positions(wanted) {
            // This member replaces any earlier member with the same name.
            self.parts[position] = None;
            deeper |=
                FieldSet::from(self.fields[position].pointer().tokens().len() > depth) << position;
        }

        let end = match Cursor::enter(self.document, at) {
            Some(cursor) if deeper != 0 => self.visit_items(cursor, depth, deeper),
            _ => skip_value(self.document, at),
        };

        for position in positions(wanted & !deeper) {
            self.parts[position] = Some(&self.document[at..end]);
        }
        end
    }

    fn visit_items(&mut self, mut cursor: Cursor<'_>, depth: usize, wanted: FieldSet) -> usize {
        while let Some(item) = cursor.next_item() {
            let mut matching = 0;
            for position in positions(wanted) {
                let token = &self.fields[position].pointer().tokens()[depth];
                matching |= FieldSet::from(token.matches(&item)) << position;
            }

            if matching == 0 {
                cursor.skip_value();
            } else {
                cursor.at = self.descend(item.value, depth + 1, matching);
            }
        }
        cursor.end()
    }
}

fn positions(mut set: FieldSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = set.trailing_zeros() as usize;
        set &= set.checked_sub(1)?;
        Some(position)
    })
}
