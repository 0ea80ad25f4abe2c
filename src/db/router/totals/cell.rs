//! The running totals of one field in one group.

use kvstore_core::command::fields::read_text;
use kvstore_json::{Collation, Field, is_time};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};

use super::aggregation::TIME_BYTES_MAX;
use super::decimal::{Decimal, PLACES_MAX};
use super::sum::Sum;

/// The final totals of one field in one group, as JSON text.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FieldSummary {
    /// The number of documents that were not skipped.
    pub count: u64,
    pub sum: Option<String>,
    pub min: Option<String>,
    pub max: Option<String>,
    pub average: Option<String>,
}

/// The minimum and the maximum are meaningless while `count` is 0.
pub(super) struct Cell {
    count: u64,
    values: Values,
}

enum Values {
    Numbers { min: Decimal, max: Decimal, sum: Sum },
    Times { min: Time, max: Time },
}

#[derive(Default)]
struct Time {
    sort_key: Vec<u8>,
    text: String,
}

impl Cell {
    pub(super) fn new(field: &Field) -> Self {
        let values = if field.collation() == Collation::Time {
            Values::Times { min: Time::default(), max: Time::default() }
        } else {
            Values::Numbers {
                min: Decimal::default(),
                max: Decimal::default(),
                sum: Sum::default(),
            }
        };
        Self { count: 0, values }
    }

    /// Estimates the memory to which the cell can grow.
    pub(super) const fn memory_bytes(&self) -> usize {
        match self.values {
            Values::Numbers { .. } => size_of::<Self>() + Sum::HEAP_BYTES_MAX,
            Values::Times { .. } => size_of::<Self>() + 4 * TIME_BYTES_MAX,
        }
    }

    /// Adds an encoded cell of a group with that many `documents`. A field of an extract has the
    /// same encoding. Returns `None` if the input is malformed.
    pub(super) fn merge(
        &mut self,
        field: &Field,
        documents: u64,
        cursor: &mut Cursor<'_>,
        scratch: &mut Vec<u8>,
    ) -> Option<()> {
        let count = cursor.varint().filter(|count| *count <= documents)?;
        if count == 0 {
            return Some(());
        }

        let is_first = self.count == 0;
        self.count = self.count.checked_add(count)?;

        match &mut self.values {
            Values::Numbers { min, max, sum } => {
                let low = Decimal::read(cursor, PLACES_MAX)?;
                let mut high = low;
                if count == 1 {
                    sum.add(low);
                } else {
                    high =
                        Decimal::read(cursor, PLACES_MAX).filter(|it| it.compare(low).is_ge())?;
                    sum.merge(cursor)?;
                }

                if is_first || low.compare(*min).is_lt() {
                    *min = low;
                }
                if is_first || high.compare(*max).is_gt() {
                    *max = high;
                }
            }
            Values::Times { min, max } => {
                for _ in 0..count.min(2) {
                    let text = read_text(cursor).filter(|text| text.len() <= TIME_BYTES_MAX)?;
                    scratch.clear();
                    field.push_sort_key(Some(text.as_bytes()), scratch);

                    if min.text.is_empty() || *scratch < min.sort_key {
                        min.set(scratch, text)?;
                    }
                    if *scratch > max.sort_key {
                        max.set(scratch, text)?;
                    }
                }
            }
        }
        Some(())
    }

    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        put_varint(buffer, self.count);
        match (&self.values, self.count) {
            (_, 0) => {}
            (Values::Numbers { min, .. }, 1) => min.put(buffer),
            (Values::Numbers { min, max, sum }, _) => {
                min.put(buffer);
                max.put(buffer);
                sum.put(buffer);
            }
            (Values::Times { min, .. }, 1) => put_slice(buffer, min.text.as_bytes()),
            (Values::Times { min, max }, _) => {
                put_slice(buffer, min.text.as_bytes());
                put_slice(buffer, max.text.as_bytes());
            }
        }
    }

    pub(super) fn summary(&self) -> FieldSummary {
        let count = self.count;
        let has_values = count > 0;

        match &self.values {
            Values::Numbers { min, max, sum } => {
                let sum = sum.digits();
                FieldSummary {
                    count,
                    sum: Some(sum.to_string()),
                    min: has_values.then(|| min.digits().to_string()),
                    max: has_values.then(|| max.digits().to_string()),
                    average: has_values.then(|| sum.divided_by(count).to_string()),
                }
            }
            Values::Times { min, max } => FieldSummary {
                count,
                min: has_values.then(|| min.text.clone()),
                max: has_values.then(|| max.text.clone()),
                ..FieldSummary::default()
            },
        }
    }
}

impl Time {
    /// Returns `None` unless `text` is a time.
    fn set(&mut self, sort_key: &[u8], text: &str) -> Option<()> {
        sort_key.clone_into(&mut self.sort_key);
        text.clone_into(&mut self.text);
        (is_time(text.as_bytes()) && super::is_json(text)).then_some(())
    }
}
