//! The limits on the number of indexes, in total and for one key.

use std::fmt;

use super::{INDEXES_MAX, INDEXES_PER_KEY_MAX, IndexDefinition};
use crate::cluster::key_pattern::{Matcher, Overlap, find_overlap};

/// A limit that prevents the creation of an index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IndexLimit {
    /// The indexes with these names already cover one of its keys.
    PerKey(Vec<String>),
    /// The search for such a key ran out of its budget.
    Complexity,
    /// The cluster has [`INDEXES_MAX`] indexes.
    Total,
}

impl IndexLimit {
    /// Returns the limit that adding `new` would exceed. The total comes last, because dropping an
    /// index for another limit also satisfies it.
    pub fn exceeded_by(new: &IndexDefinition, existing: &[&IndexDefinition]) -> Option<Self> {
        let all = std::iter::once(new).chain(existing.iter().copied());
        let matchers: Vec<_> = all.map(matcher).collect();

        match find_overlap(&matchers, INDEXES_PER_KEY_MAX) {
            Overlap::WithinLimit => (existing.len() >= INDEXES_MAX).then_some(Self::Total),
            Overlap::Undecided => Some(Self::Complexity),
            Overlap::Exceeded(positions) => {
                let names = positions[1..].iter().map(|at| existing[at - 1].name.clone());
                Some(Self::PerKey(names.collect()))
            }
        }
    }
}

impl fmt::Display for IndexLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PerKey(names) => write!(
                f,
                "{} indexes would cover the same key, but at most {INDEXES_PER_KEY_MAX} may; drop one of the others ({}), or use a longer prefix or pattern",
                names.len() + 1,
                names.join(", ")
            ),
            Self::Complexity => write!(
                f,
                "the patterns overlap in too many ways to verify that at most {INDEXES_PER_KEY_MAX} indexes cover a key; use fewer wildcards, and one delimiter"
            ),
            Self::Total => write!(
                f,
                "the cluster already has the maximum of {INDEXES_MAX} indexes; drop one first"
            ),
        }
    }
}

/// Ignores the segments of an index with a prefix, because a longer key can always supply them.
fn matcher(index: &IndexDefinition) -> Matcher<'_> {
    index.pattern.as_ref().map_or(Matcher::of_prefix(&index.prefix), Matcher::from)
}
