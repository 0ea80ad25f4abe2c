//! Searches for a key that many prefixes and patterns match, by a depth-first search of their product
//! automaton. The problem is NP-hard, so the search has a budget.

use super::{KeyPattern, WILDCARD};

/// The budget of a search, in transitions. It always suffices for 256 prefixes of 1 KiB.
const TRANSITIONS_MAX: usize = 400_000;

/// A prefix or a pattern as a deterministic automaton, whose state is an offset into the text.
#[derive(Clone, Copy)]
pub(in crate::cluster) struct Matcher<'a> {
    text: &'a [u8],
    has_wildcards: bool,
}

/// The result of a search.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Overlap {
    WithinLimit,
    /// One key is accepted by the matchers at these ascending positions.
    Exceeded(Vec<usize>),
    /// The budget ran out.
    Undecided,
}

impl<'a> Matcher<'a> {
    pub(in crate::cluster) const fn of_prefix(prefix: &'a str) -> Self {
        Self { text: prefix.as_bytes(), has_wildcards: false }
    }

    /// Returns the state after the next `byte` of a key, or `None` if the key cannot match.
    pub(super) fn advance(self, offset: usize, byte: u8) -> Option<usize> {
        let Some(expected) = self.expected(offset) else { return Some(offset) };
        match (self.is_wildcard(offset), byte == expected) {
            (true, true) => Some(offset + 2),
            (true, false) => Some(offset),
            (false, true) => Some(offset + 1),
            (false, false) => None,
        }
    }

    /// Returns the only byte that makes progress, or `None` if the key has matched.
    fn expected(self, offset: usize) -> Option<u8> {
        self.text.get(offset + usize::from(self.is_wildcard(offset))).copied()
    }

    fn is_wildcard(self, offset: usize) -> bool {
        self.has_wildcards && self.text.get(offset) == Some(&WILDCARD)
    }
}

impl<'a> From<&'a KeyPattern> for Matcher<'a> {
    fn from(pattern: &'a KeyPattern) -> Self {
        Self { text: pattern.as_str().as_bytes(), has_wildcards: true }
    }
}

/// Searches for a key that more than `limit` matchers accept, including the first matcher.
pub(in crate::cluster) fn find_overlap(matchers: &[Matcher<'_>], limit: usize) -> Overlap {
    // A state has the position and the offset of each matcher that may still accept the key.
    let start: Vec<(usize, usize)> = (0..matchers.len()).map(|position| (position, 0)).collect();
    let mut stack = vec![start];
    let mut transitions = 0;

    while let Some(state) = stack.pop() {
        if state.len() <= limit || state[0].0 != 0 {
            continue;
        }

        let expected = state.iter().filter_map(|&(it, offset)| matchers[it].expected(offset));
        let mut bytes: Vec<u8> = expected.collect();
        bytes.sort_unstable();
        bytes.dedup();
        if bytes.is_empty() {
            return Overlap::Exceeded(state.into_iter().map(|(position, _)| position).collect());
        }

        transitions += bytes.len() * state.len();
        if transitions > TRANSITIONS_MAX {
            return Overlap::Undecided;
        }

        for byte in bytes {
            let advance =
                |&(it, offset): &(usize, usize)| Some((it, matchers[it].advance(offset, byte)?));
            stack.push(state.iter().filter_map(advance).collect());
        }
    }
    Overlap::WithinLimit
}
