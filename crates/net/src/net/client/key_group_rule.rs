//! Converts between a key group rule and its message in the admin API.

use kvstore_core::cluster::KeyGroups;
use kvstore_core::error::{Error, Reason};

use crate::proto::admin::KeyGroupRule;

impl From<KeyGroups> for KeyGroupRule {
    fn from(rule: KeyGroups) -> Self {
        Self { delimiter: rule.delimiter.to_string(), segments: rule.segments.into() }
    }
}

impl TryFrom<KeyGroupRule> for KeyGroups {
    type Error = Error;

    fn try_from(rule: KeyGroupRule) -> Result<Self, Error> {
        match (rule.delimiter.as_bytes(), u8::try_from(rule.segments)) {
            (&[delimiter], Ok(segments @ 1..=16)) if delimiter.is_ascii_punctuation() => {
                Ok(Self { delimiter: delimiter.into(), segments })
            }
            _ => {
                let message = format!(
                    "the key group rule has {} segments and the delimiter '{:.16}'; it needs 1 to 16 segments and one ASCII punctuation character",
                    rule.segments, rule.delimiter
                );
                Err(Error::new(Reason::InvalidRequest, message).with("field", "key_groups"))
            }
        }
    }
}
