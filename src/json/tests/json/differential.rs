//! Compares results with the `json-patch` crate. The fuzz target `json_patch` includes this file.

use kvstore_json::{
    Cause, Collation, DEPTH_MAX, Field, FieldTest, Limits, Patch, Pointer, Test, add, elements,
    is_exact_sort_key, select, sort_key_len,
};
use serde_json::Value;
use serde_json::value::RawValue;

const LIMITS: Limits = Limits { document_bytes: 1 << 16 };

/// Splits `input` at `|` into a document and a request, and tries the request as a pointer, an
/// operand and both kinds of patch. Malformed documents must not cause a panic.
pub(crate) fn check(input: &[u8]) {
    let mut halves = input.splitn(2, |&byte| byte == b'|');
    let (Some(document), Some(Ok(request))) = (halves.next(), halves.next().map(str::from_utf8))
    else {
        return;
    };
    let original = parse(document);
    if let Ok(pointer) = Pointer::parse(request) {
        let (part, sum) = (select(document, &pointer), add(document, &pointer, 1, LIMITS));
        if let Some(original) = &original {
            assert_eq!(part.and_then(parse).as_ref(), original.pointer(request));
            if let Ok((edited, sum)) = sum {
                assert_eq!(parse(&edited).expect("JSON").pointer(request), Some(&sum.into()));
            }
        }
    }
    let test = FieldTest::new(Pointer::parse("").expect("the root"), Test::Equal, request);
    if request.matches(['[', '{']).count() <= DEPTH_MAX {
        assert_eq!(test.is_ok(), serde_json::from_str::<&RawValue>(request).is_ok(), "{request}");
    }
    if let Ok(test) = &test {
        check_keys(document, original.as_ref(), test);
    }
    let equal = test.is_ok_and(|test| test.matches(Some(document)));
    for patch in [Patch::merge(request), Patch::json_patch(request)].into_iter().flatten() {
        let result = patch.apply(document, LIMITS).map_err(|error| error.cause);
        let (Some(mut expected), Some(change)) = (original.clone(), parse(request.as_bytes()))
        else {
            continue;
        };
        // The reference rounds big numbers, and distinguishes 1 from 1.0.
        let exact = !has_float(&expected) && !has_float(&change);
        assert!(!exact || equal == (expected == change));
        let differs_by_design =
            |op: &Value| (op["op"] == "test" && !exact) || (op["op"] == "move" && op["from"] == "");
        if matches!(result, Err(Cause::TooLarge | Cause::TooDeep | Cause::TooMuchWork))
            || change.as_array().is_some_and(|ops| ops.iter().any(differs_by_design))
        {
            continue;
        }
        let applies = if patch.is_merge() {
            json_patch::merge(&mut expected, &change);
            true
        } else {
            let operations: json_patch::Patch = serde_json::from_value(change).expect("a patch");
            // This variant does no rollback, which can panic in the reference.
            json_patch::patch_unsafe(&mut expected, &operations).is_ok()
        };
        assert_eq!(result.is_ok(), applies, "{}", input.escape_ascii());
        let Ok(edited) = result else { continue };
        match serde_json::from_slice::<Value>(&edited) {
            Ok(actual) => assert_eq!(actual, expected, "{}", input.escape_ascii()),
            // serde_json allows one level less.
            Err(error) => assert!(error.to_string().starts_with("recursion limit"), "{error}"),
        }
        assert!(patch.apply(document, Limits { document_bytes: edited.len() - 1 }).is_err());
    }
}

/// A document must have the hashed key of the operand exactly if it passes the equality test.
fn check_keys(document: &[u8], parsed: Option<&Value>, test: &FieldTest) {
    assert!(sort_key_len(document).is_none_or(|len| len <= document.len()));
    let count = elements(document).count();
    assert!(parsed.is_none_or(|value| value.as_array().map_or(0, Vec::len) == count));

    for collation in [Collation::Sensitive, Collation::Insensitive, Collation::Time] {
        let field = Field::from(test.pointer().clone()).with_collation(collation);
        let [key, operand_key] = [document, test.operand().as_bytes()].map(|part| {
            let mut key = Vec::new();
            field.push_hashed_key(Some(part), &mut key);
            key
        });
        assert_eq!(sort_key_len(&operand_key), Some(operand_key.len()));

        let is_equal = test.clone().with_collation(collation).matches(Some(document));
        if parsed.is_some() && (is_equal || is_exact_sort_key(&key)) {
            assert_eq!(key == operand_key, is_equal, "{test:?} {}", document.escape_ascii());
        }
    }
}

fn parse(text: &[u8]) -> Option<Value> {
    serde_json::from_slice(text).ok()
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(elements) => elements.iter().any(has_float),
        Value::Object(members) => members.values().any(has_float),
        _ => value.is_f64(),
    }
}
