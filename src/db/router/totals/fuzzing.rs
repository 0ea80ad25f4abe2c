//! The fuzz target for partial totals and extracts.

use kvstore_json::{Field, select, select_fields};

use super::{Aggregation, Group, Totals, is_json};

/// Groups by `g`, and totals the number `n` and the time `t`.
pub(super) fn aggregation() -> Aggregation {
    let field = |text: &str| Field::parse(text).expect("a field");
    Aggregation::new(Some(field("nocase(/g)")), vec![field("/n"), field("time(/t)")])
}

/// Reads `data` as encoded totals, as a document and as a number. Accepted input must yield valid JSON.
pub(in crate::router) fn check(data: &[u8]) {
    let aggregation = aggregation();
    let mut totals = Totals::new(&aggregation);
    if totals.merge(data).is_ok() {
        totals.groups.iter().for_each(check_group);
    }

    for document in [data, &[&b"{\"n\":"[..], data, &b"}"[..]].concat()[..]] {
        let mut totals = Totals::new(&aggregation);
        let mut extract = Vec::new();
        let extracted = aggregation.extract(b"k", Some(document), &mut extract);
        if extracted.and_then(|()| totals.add_extract(&extract)).is_ok() {
            totals.groups.iter().for_each(check_group);
        }
    }

    if str::from_utf8(data).is_ok_and(is_json) {
        check_parts(data);
    }
}

/// Compares the single pass over a valid `document` with one pass for each pointer.
pub(super) fn check_parts(document: &[u8]) {
    let pointers = ["", "/a", "/a", "/a/b", "/a/0", "/b/a/a", "/1/a", "/0"];
    let fields = pointers.map(|text| Field::parse(text).expect("a field"));

    let mut parts = pointers.map(|_| None);
    select_fields(document, &fields, &mut parts);
    assert_eq!(parts, fields.map(|field| select(document, field.pointer())));
}

fn check_group(group: &Group) {
    assert!(group.value().is_none_or(is_json));

    for summary in group.summaries() {
        assert!(summary.count <= group.count());
        let texts = [summary.sum, summary.min, summary.max, summary.average];
        assert!(texts.iter().flatten().all(|text| is_json(text)), "{texts:?}");
    }
}
