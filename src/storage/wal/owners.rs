//! Tracks the records that each owner (an engine or Raft group) still needs, which determines when
//! a segment can be removed.

use std::collections::BTreeMap;

use super::{Owner, Position};

/// An owner whose unreleased records prevent a segment from being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pin {
    /// The owner of the records.
    pub owner: Owner,
    /// The position of the oldest record that the owner may still need.
    pub position: Position,
}

/// The owners that have unreleased records. An owner's entry is removed once it has released
/// everything, so memory use is bounded by the number of such owners.
#[derive(Debug, Default)]
pub(super) struct Owners {
    retained: BTreeMap<Owner, RetainedRange>,
}

/// The range of records that one owner still needs. Invariant: `needed <= last`.
#[derive(Debug, Clone, Copy)]
struct RetainedRange {
    /// The first log position that the owner still needs.
    needed: Position,
    /// The position of the owner's last record.
    last: Position,
}

impl Owners {
    /// Records that `owner` appended a record at `position`, which is later than all previous
    /// positions.
    pub(super) fn appended(&mut self, owner: Owner, position: Position) {
        let fresh = RetainedRange { needed: position, last: position };
        self.retained.entry(owner).or_insert(fresh).last = position;
    }

    pub(super) fn release(&mut self, owner: Owner, position: Position) {
        let Some(holding) = self.retained.get_mut(&owner) else { return };
        holding.needed = holding.needed.max(position);
        if holding.needed > holding.last {
            self.retained.remove(&owner);
        }
    }

    pub(super) fn release_all(&mut self, owner: Owner) {
        self.retained.remove(&owner);
    }

    /// Returns the owner that needs the oldest record.
    pub(super) fn oldest(&self) -> Option<Pin> {
        let pins = self.retained.iter();
        pins.map(|(&owner, holding)| Pin { owner, position: holding.needed })
            .min_by_key(|pin| pin.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(offset: u32) -> Position {
        Position::new(1, offset)
    }

    #[test]
    fn an_owner_pins_from_its_first_record_to_its_release() {
        let mut owners = Owners::default();
        owners.appended(Owner(1), at(32));
        owners.appended(Owner(2), at(64));
        owners.appended(Owner(1), at(96));
        assert_eq!(owners.oldest(), Some(Pin { owner: Owner(1), position: at(32) }));
        owners.release(Owner(1), at(96));
        assert_eq!(owners.oldest(), Some(Pin { owner: Owner(2), position: at(64) }));
        owners.release_all(Owner(2));
        owners.release(Owner(1), at(40));
        assert_eq!(owners.oldest(), Some(Pin { owner: Owner(1), position: at(96) }));
        owners.release(Owner(1), at(104));
        assert_eq!(owners.oldest(), None);
    }

    #[test]
    fn an_owner_that_comes_back_pins_from_there() {
        let mut owners = Owners::default();
        owners.appended(Owner(1), at(32));
        owners.release_all(Owner(1));
        owners.appended(Owner(1), at(128));
        assert_eq!(owners.oldest(), Some(Pin { owner: Owner(1), position: at(128) }));
    }
}
