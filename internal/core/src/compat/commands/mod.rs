//! The commands and outcomes of release 0.4.0, and their encoders and decoders, which convert to and
//! from the working types of [`crate::command`].

mod convert;
#[cfg(test)]
mod tests;
mod types;

use bytes::Bytes;

use self::convert::released_command;
pub(super) use self::convert::released_outcome;
pub use self::convert::{released_outcomes, working_command, working_outcome};
pub use self::types::{Change, Command, EntryRules, LeaseCommand, LeaseOutcome, Outcome};
use crate::command::{self as working, DecodeError, Proposal};
use crate::util::time::Timestamp;

impl Proposal {
    /// Returns the rules with which the commands must be applied. All rules of etcd mode are
    /// reported as [`EntryRules::Etcd`], and other newer rules as [`EntryRules::Version4`].
    #[doc(hidden)]
    pub fn rules(&self) -> EntryRules {
        match working::EntryRules::of(self) {
            working::EntryRules::Version3 => EntryRules::Version3,
            working::EntryRules::Version4
            | working::EntryRules::Version5
            | working::EntryRules::Version7
            | working::EntryRules::Version8 => EntryRules::Version4,
            working::EntryRules::Etcd | working::EntryRules::Etcd5 => EntryRules::Etcd,
        }
    }

    /// Encodes `commands` with the leader's timestamp `stamp`.
    pub fn encode<'a>(
        stamp: Timestamp,
        commands: impl Iterator<Item = &'a Command> + Clone,
    ) -> Self {
        Self::encode_with(stamp, EntryRules::Version3, commands)
    }

    /// As [`Self::encode`]. Records `rules` if they can affect the commands.
    #[doc(hidden)]
    pub fn encode_with<'a>(
        stamp: Timestamp,
        rules: EntryRules,
        commands: impl Iterator<Item = &'a Command> + Clone,
    ) -> Self {
        let rules = match rules {
            EntryRules::Version3 => working::EntryRules::Version3,
            EntryRules::Version4 => working::EntryRules::Version4,
            EntryRules::Etcd => working::EntryRules::Etcd,
        };
        let commands: Vec<_> = commands.cloned().map(working_command).collect();
        working::encode_proposal_with(stamp, rules, commands.iter())
    }

    /// Decodes the leader's timestamp and the commands. The commands' values reference the encoded
    /// buffer instead of copying it.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the proposal is malformed, has an unsupported version, or contains
    /// a command that [`Change`] cannot represent.
    pub fn decode(&self) -> Result<(Timestamp, Vec<Command>), DecodeError> {
        let (stamp, commands) = working::decode_proposal(self)?;
        let commands: Option<_> = commands.into_iter().map(released_command).collect();
        Ok((stamp, commands.ok_or(DecodeError(self.bytes().len()))?))
    }
}

/// Encodes outcomes, in the order of their commands.
pub fn encode_outcomes(outcomes: &[Outcome]) -> Bytes {
    let outcomes: Vec<_> = outcomes.iter().cloned().map(working_outcome).collect();
    working::encode_outcomes(&outcomes)
}

/// Reads what [`encode_outcomes`] wrote.
///
/// # Errors
///
/// Returns [`DecodeError`] if the input is malformed, has an unsupported version, or contains an
/// outcome that [`Outcome`] cannot represent.
pub fn decode_outcomes(bytes: &[u8]) -> Result<Vec<Outcome>, DecodeError> {
    released_outcomes(working::decode_outcomes(bytes)?).ok_or(DecodeError(bytes.len()))
}
