//! Top-k selection: keeps the first of any number of unsorted candidates in bounded memory.

use super::candidate::{Candidate, Position, Verdict};

/// All candidates that were added, up to a position.
pub(super) struct Shortlist {
    pub(super) candidates: Vec<Candidate>,
    /// The position after which candidates were discarded.
    pub(super) cutoff: Option<Position>,
    /// The number of candidates that fill a page. Unlimited once a candidate may fail the filter.
    wanted: usize,
    bytes: usize,
    bytes_max: usize,
    keeps_documents: bool,
}

impl Shortlist {
    pub(super) const fn new(wanted: usize, bytes_max: usize, keeps_documents: bool) -> Self {
        Self { candidates: Vec::new(), cutoff: None, wanted, bytes: 0, bytes_max, keeps_documents }
    }

    /// True if there is enough memory for [`Verdict::Loaded`], which saves a second lookup.
    pub(super) const fn keeps_documents(&self) -> bool {
        self.keeps_documents
    }

    pub(super) fn accepts(&self, candidate: &Candidate) -> bool {
        self.cutoff.as_ref().is_none_or(|it| !candidate.position.follows(it, candidate.direction))
    }

    pub(super) fn add(&mut self, candidate: Candidate) {
        if !self.accepts(&candidate) {
            return;
        }
        if matches!(candidate.verdict, Verdict::Possible) {
            self.wanted = usize::MAX;
        }

        self.bytes += candidate.memory_bytes();
        self.candidates.push(candidate);

        let is_too_large = self.bytes > self.bytes_max;
        if is_too_large && self.keeps_documents {
            self.drop_documents();
        } else if is_too_large || self.candidates.len() / 2 > self.wanted {
            self.drop_second_half();
        } else {
            return;
        }
        self.bytes = self.candidates.iter().map(Candidate::memory_bytes).sum();
    }

    fn drop_documents(&mut self) {
        self.keeps_documents = false;
        for candidate in &mut self.candidates {
            if matches!(candidate.verdict, Verdict::Loaded(_)) {
                candidate.verdict = Verdict::Certain;
            }
        }
    }

    /// Takes linear time, and therefore constant time for each added candidate.
    fn drop_second_half(&mut self) {
        let middle = self.candidates.len() / 2;
        let (_, last, _) = self.candidates.select_nth_unstable(middle);
        self.cutoff = Some(last.position.clone());
        self.candidates.truncate(middle + 1);
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::engine::Direction;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keeps_the_first_candidates_within_its_memory(
            keys in Just((0..=255).collect::<Vec<u8>>()).prop_shuffle(),
            wanted in 1usize..300,
            bytes_max in 1_000usize..40_000,
        ) {
            let mut list = Shortlist::new(wanted, bytes_max, false);
            for key in keys {
                let position = Position::new(&[], &[], &[key]);
                list.add(Candidate { position, verdict: Verdict::Certain, direction: Direction::Reverse });
                prop_assert!(list.bytes <= bytes_max);
            }

            list.candidates.sort();
            let last = list.cutoff.map_or(0, |cutoff| cutoff.key()[0]);
            let kept = list.candidates.iter().map(|candidate| candidate.position.key()[0]);
            prop_assert!(kept.eq((last..=255).rev()));
        }
    }
}
