//! Warns when a filter matches nothing only because the stored values have another type, as when
//! `active=true` is applied to the string `"true"` from a CSV file.

use kvstore_net::Client;
use kvstore_net::proto::v1::field_test::Test;
use kvstore_net::proto::v1::{Consistency, FieldTest, RangeRequest};
use kvstore_tools::output::print_message;

use super::lenient_number;

/// Maximum number of tests whose type is varied. Each combination costs one request.
const VARIED_TESTS_MAX: usize = 4;

/// Repeats `query`, which matched nothing, with operands of other types, and warns if that matches.
///
/// Each attempt reads one page, which bounds the work for a large range. Errors are ignored,
/// because the command has already succeeded.
pub(crate) async fn warn_of_other_types(client: &Client, query: RangeRequest) {
    let tests = query.filter.iter().enumerate();
    let alternatives: Vec<_> = tests
        .filter_map(|(position, test)| Some((position, with_other_type(test)?)))
        .take(VARIED_TESTS_MAX)
        .collect();

    // A combination comes after its subsets, so the first match changes no test needlessly.
    for combination in 1..1_usize << alternatives.len() {
        let mut request = RangeRequest {
            limit: Some(1),
            keys_only: true,
            consistency: Consistency::Stale.into(),
            ..query.clone()
        };
        let mut changes = Vec::new();
        for (bit, (position, (test, change))) in alternatives.iter().enumerate() {
            if combination & (1 << bit) != 0 {
                request.filter[*position].clone_from(test);
                changes.push(change.as_str());
            }
        }

        let Ok(page) = client.range(request).await else { return };
        if let Some(item) = page.items.first() {
            let changes = changes.join(" and ");
            print_message(&format!(
                "warning: nothing matches because the stored type differs; {:?} would match with {changes}",
                item.key
            ));
            return;
        }
    }
}

/// Returns `test` with `"42"` for `42` or the reverse, and a description of the new test.
fn with_other_type(test: &FieldTest) -> Option<(FieldTest, String)> {
    let mut other = test.clone();
    let (operator, operand) = match other.test.as_mut()? {
        Test::Equal(operand) => ("=", operand),
        Test::Less(operand) => ("<", operand),
        Test::LessOrEqual(operand) => ("<=", operand),
        Test::Greater(operand) => (">", operand),
        Test::GreaterOrEqual(operand) => (">=", operand),
        Test::NotEqual(_) | Test::Exists(_) => return None,
    };

    let mut note = "";
    if let Ok(text) = serde_json::from_str::<String>(operand) {
        let word = text.to_ascii_lowercase();
        let is_literal = operator == "=" && ["true", "false", "null"].contains(&word.as_str());
        *operand = if is_literal { word } else { lenient_number(&text)? };
    } else {
        *operand = serde_json::Value::from(operand.as_str()).to_string();
        if operator != "=" {
            note = " (which compares text, not numbers)";
        }
    }

    let field = if test.pointer.is_empty() { "." } else { &test.pointer };
    let argument = format!("{field}{operator}{operand}").replace('\'', r"'\''");
    Some((other, format!("--where '{argument}'{note}")))
}
