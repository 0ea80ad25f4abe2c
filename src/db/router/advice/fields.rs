//! Chooses the fields of a recommended index: equality first, then the ordering or a range.

use kvstore_core::cluster::{INDEX_FIELDS_MAX, IndexDefinition};
use kvstore_json::{Field, MembershipTest, Pointer, Test};

use crate::router::plan::{ELEMENT_TESTS_MAX, MERGED_RANGES_MAX};
use crate::router::selection::Selection;

/// The largest set whose field is worth indexing before an ordering, which merges one scan per value.
const SET_VALUES_MAX: usize = 16;

const RANGE_TESTS: [Test; 4] = [Test::Less, Test::LessOrEqual, Test::Greater, Test::GreaterOrEqual];

/// Returns the fields in their stored directions. There are none if no index would help. The
/// tests of the `ignored` pointers get no field.
pub(super) fn choose(selection: &Selection, ignored: &[&Pointer]) -> Vec<Field> {
    let sorted = selection.sort_fields();
    let tested_with = |kinds: &'static [Test]| {
        let tests = selection.tests.iter().filter(move |it| kinds.contains(&it.test()));
        tests.map(|it| Field::from(it.pointer().clone()).with_collation(it.collation()))
    };

    let mut candidates: Vec<_> = tested_with(&[Test::Equal]).collect();
    candidates.extend(membership_fields(selection));
    candidates.extend(tested_with(&[Test::Missing]));
    if sorted.is_empty() {
        candidates.extend(tested_with(&RANGE_TESTS).find(|it| !ignored.contains(&it.pointer())));
    }

    candidates.retain(|field| !ignored.contains(&field.pointer()));

    let mut fields = Vec::new();
    for field in candidates {
        let is_valid = IndexDefinition::new("i", "", &[field.to_string()], None).is_ok();
        if is_valid && !contains(sorted, &field) && !fields.contains(&field) {
            fields.push(field);
        }
    }

    fields.truncate(INDEX_FIELDS_MAX.saturating_sub(sorted.len()));
    fields.extend_from_slice(sorted);
    fields
}

/// True if `fields` has `field` in either direction.
pub(super) fn contains(fields: &[Field], field: &Field) -> bool {
    fields.contains(field) || fields.contains(&field.clone().reversed())
}

/// Returns the fields of up to one array and one set, whose ranges an ordering can still merge.
fn membership_fields(selection: &Selection) -> impl Iterator<Item = Field> {
    let has_at_most = |test: &MembershipTest, values: usize| {
        selection.order.is_none() || test.operands().count() <= values
    };

    // The overflow entries of an array take one more range.
    let elements = selection.memberships.iter().filter(|it| !it.is_one_of());
    let element =
        elements.take(ELEMENT_TESTS_MAX).find(|it| has_at_most(it, MERGED_RANGES_MAX - 1));
    let ranges = element.map_or(1, |it| it.operands().count() + 1);

    let values_max = SET_VALUES_MAX.min(MERGED_RANGES_MAX / ranges);
    let set = selection.memberships.iter().find(|it| it.is_one_of() && has_at_most(it, values_max));

    let element =
        element.map(|it| Field::each(it.pointer().clone()).with_collation(it.collation()));
    let set = set.map(|it| Field::from(it.pointer().clone()).with_collation(it.collation()));
    element.into_iter().chain(set)
}
