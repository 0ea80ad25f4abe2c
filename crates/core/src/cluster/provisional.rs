//! A provisional key group rule, which `key_groups` shadows once that module exists.

/// A key group rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KeyGroups {
    /// The character between segments.
    pub delimiter: char,
    /// The number of leading segments that are hashed.
    pub segments: u8,
}

/// Returns the hash that selects the shard of `key`.
pub fn placement_hash(key: &[u8], rule: Option<KeyGroups>) -> u64 {
    let end = rule.and_then(|rule| {
        let mut delimiters = (0..key.len()).filter(|at| char::from(key[*at]) == rule.delimiter);
        delimiters.nth(usize::from(rule.segments).checked_sub(1)?)
    });
    super::key_hash(&key[..end.unwrap_or(key.len())])
}
