//! Converts the key ranges of etcd's permissions into prefixes that cover exactly the same keys.

/// Maximum number of prefixes that a role can read, or write.
pub(super) const PREFIXES_MAX: usize = 256;

/// Returns the prefixes whose keys are those from `key` up to `range_end`, in etcd's notation.
/// Returns `None` if no short list is exact, as for a single key.
pub(super) fn exact_prefixes(key: &[u8], range_end: &[u8]) -> Option<Vec<Vec<u8>>> {
    let end = match (key, range_end) {
        // In a permission, etcd does not treat the empty key as the lowest key.
        ([], _) | (_, []) => return None,
        ([0], [0]) => return Some(vec![Vec::new()]),
        (_, [0]) => None,
        (_, end) => Some(end),
    };

    let mut prefixes = Vec::new();
    let mut next = Some(key.to_vec());
    while let Some(prefix) = next.filter(|prefix| end.is_none_or(|end| prefix.as_slice() < end)) {
        if prefixes.len() == PREFIXES_MAX || end.is_some_and(|end| end.starts_with(&prefix)) {
            return None;
        }
        next = successor(&prefix);
        prefixes.push(prefix);
    }
    Some(prefixes)
}

/// Returns the first key after all keys with `prefix`, if there is one.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_cover_exactly_the_range() {
        let bytes = [0, 1, 2, 254, 255];
        let mut keys = vec![Vec::new()];
        for parent in 0..31 {
            let children = bytes.map(|byte| [&keys[parent][..], &[byte]].concat());
            keys.extend(children);
        }
        let bounds = &keys[..31];

        for (start, end) in bounds.iter().flat_map(|a| bounds.iter().map(move |b| (a, b))) {
            let Some(prefixes) = exact_prefixes(start, end) else {
                assert_ne!(successor(start).as_ref(), Some(end), "a prefix is always exact");
                continue;
            };
            for key in &keys[1..] {
                let is_in_range = key >= start && (end[..] == [0] || key < end);
                let is_covered = prefixes.iter().any(|prefix| key.starts_with(prefix));
                assert_eq!(is_covered, is_in_range, "{key:?} in {start:?}..{end:?}");
            }
        }
    }
}
