//! The fuzz target for field tests, field lists, field expressions and the notation of etcd keys.

use kvstore_json::Field;
use kvstore_net::proto::v1::membership_test::Test as Membership;
use kvstore_tools::notation::check_round_trip;
use serde::de::IgnoredAny;

use super::{
    DocumentTest, Test, comparison_test, document_test, expression, expression_list, field,
    field_list, field_test, ordering,
};

/// No input may cause a panic, or produce an invalid pointer or operand.
pub fn field_syntax(data: &[u8]) {
    check_round_trip(data);

    let text = String::from_utf8_lossy(data);
    let mut pointers = field_list(&text).unwrap_or_default();
    pointers.extend(field(&text));

    if let Ok(parsed) = Field::parse(&text) {
        assert_eq!(parsed.to_string(), text);
    }
    let lists = [expression_list(&text), ordering(&text)];
    for parsed in lists.into_iter().flatten().flatten().chain(expression(&text)) {
        assert_eq!(Field::parse(&parsed.to_string()), Ok(parsed));
    }

    if let Ok(parsed) = field_test(&text) {
        pointers.push(parsed.pointer);
        match parsed.test.expect("the parser sets the comparison") {
            Test::Exists(_) => {}
            Test::Equal(json)
            | Test::NotEqual(json)
            | Test::Less(json)
            | Test::LessOrEqual(json)
            | Test::Greater(json)
            | Test::GreaterOrEqual(json) => {
                assert!(serde_json::from_str::<IgnoredAny>(&json).is_ok(), "{json}");
            }
        }
    }

    if let Ok(DocumentTest::Membership(parsed)) = document_test(&text) {
        assert!(comparison_test(&text).is_err(), "a comparison keeps its meaning");
        pointers.push(parsed.pointer);
        let is_valid = match parsed.test {
            Some(Membership::Contains(json)) => serde_json::from_str::<IgnoredAny>(&json).is_ok(),
            Some(Membership::OneOf(json) | Membership::ContainsAny(json)) => {
                serde_json::from_str::<Vec<IgnoredAny>>(&json).is_ok()
            }
            _ => false,
        };
        assert!(is_valid, "{text}");
    }

    for pointer in pointers {
        assert_eq!(field(&pointer).as_ref(), Ok(&pointer));
    }
}
