//! Parses the membership tests `FIELD contains VALUE`, `FIELD contains-any LIST` and `FIELD in LIST`.

use kvstore_net::proto::v1::MembershipTest;
use kvstore_net::proto::v1::membership_test::Test;
use serde::de::IgnoredAny;

use super::{leading_field, operand};

/// Returns `None` unless `text` starts with a field and one of the keywords.
pub(super) fn membership_test(text: &str) -> Option<Result<MembershipTest, String>> {
    let (pointer, rest) = field_before_keyword(text.trim())?;
    let keyword_end = rest.find(|next: char| next.is_whitespace() || "[\"".contains(next));
    let (keyword, value) = rest.split_at(keyword_end.unwrap_or(rest.len()));
    let test = match keyword {
        "contains" => operand(value.trim()).map(Test::Contains),
        "contains-any" => array(keyword, value.trim()).map(Test::ContainsAny),
        "in" => array(keyword, value.trim()).map(Test::OneOf),
        _ => return None,
    };

    Some(test.map(|test| MembershipTest { pointer, test: Some(test) }))
}

/// Like [`leading_field`], but a JSON Pointer ends at the first white space.
fn field_before_keyword(text: &str) -> Option<(String, &str)> {
    if !text.starts_with('/') {
        return leading_field(text).ok();
    }

    let (field, rest) = text.split_once(char::is_whitespace)?;
    let (pointer, unparsed) = leading_field(field).ok()?;
    unparsed.is_empty().then(|| (pointer, rest.trim_start()))
}

/// Converts a list to a JSON array, unless it is one.
fn array(keyword: &str, text: &str) -> Result<String, String> {
    if serde_json::from_str::<Vec<IgnoredAny>>(text).is_ok() {
        return Ok(text.to_owned());
    }

    // A single word after `in` is more likely a field, as in `"x" in tags`.
    let is_list = keyword != "in" || text.contains(',');
    match text.split(',').map(|item| operand(item.trim())).collect::<Result<Vec<_>, _>>() {
        Ok(items) if is_list => Ok(format!("[{}]", items.join(","))),
        _ => Err(format!(
            r#"expected a JSON array or a list of words after `{keyword}`, such as ["open","on hold"] or open,paid"#
        )),
    }
}
