//! Converts between a key group rule and its message in the admin API.

use kvstore_core::cluster::KeyGroups;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::KeyGroupRule;

/// Returns the message for `rule`.
pub fn encode(rule: KeyGroups) -> KeyGroupRule {
    KeyGroupRule { delimiter: rule.delimiter.to_string(), segments: rule.segments.into() }
}

/// Returns the rule in an optional field, or INVALID_REQUEST if the rule is out of range.
pub fn decode(field: Option<&KeyGroupRule>) -> Result<Option<KeyGroups>> {
    let Some(KeyGroupRule { delimiter, segments }) = field else { return Ok(None) };
    let invalid = |why| Error::new(Reason::InvalidRequest, why).with("field", "key_groups");
    KeyGroups::new(delimiter, *segments).map(Some).map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_rules_are_decoded() {
        let rule = KeyGroups { delimiter: ':', segments: 16 };
        assert_eq!(decode(Some(&encode(rule))).expect("a valid rule"), Some(rule));
        for (delimiter, segments) in [("/", 0), ("/", 17), ("/", 257), ("", 1), ("a", 1), ("::", 1)]
        {
            let message = KeyGroupRule { delimiter: delimiter.to_owned(), segments };
            assert!(decode(Some(&message)).is_err(), "{message:?}");
        }
    }
}
