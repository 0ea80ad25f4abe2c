//! The commit decision of a cross-shard transaction. `locks.rs` describes its row.

use kvstore_core::command::{
    Attribution, Change, Command, CommitDecision, PrepareNumbers, TxnId, TxnOutcome, TxnPositions,
    TxnStep, put_votes, read_votes,
};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::util::coding::Cursor;
use kvstore_storage::util::time::Timestamp;

use super::{id_of, malformed};

const ABORTED: u8 = 0;
const COMMITTED: u8 = 1;
const COMMITTED_WITH_POSITIONS: u8 = 2;

/// The commit record of a transaction, which its primary shard stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub(crate) since: Timestamp,
    pub(in crate::state_machine) not_after: Timestamp,
    pub votes: PrepareNumbers,
    /// The transaction's outcome, without the documents that its get operations returned.
    pub(crate) outcome: TxnOutcome,
    /// See [`Verdict::time`].
    pub(crate) time: Option<Timestamp>,
    pub(crate) positions: TxnPositions,
}

/// What a participant needs to know about a committed transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict {
    /// True if all of its conditions held.
    pub succeeded: bool,
    /// The history time of all of its changes, if the shards use their history clocks.
    pub time: Option<Timestamp>,
}

/// Everything that the Finish steps of a committed transaction need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommitNotice {
    pub(crate) verdict: Verdict,
    pub(crate) votes: PrepareNumbers,
    pub(crate) positions: TxnPositions,
}

impl CommitNotice {
    /// Returns the Finish step of the transaction `id` for `shard`. It aborts the transaction there if
    /// `notice` is `None`, or does not list the shard.
    pub(crate) fn finish_command(id: TxnId, shard: ShardId, notice: Option<&Self>) -> Command {
        let find =
            |numbers: &[(ShardId, u64)]| numbers.iter().find(|it| it.0 == shard).map(|it| it.1);
        let committed = notice.and_then(|notice| Some((notice, find(&notice.votes)?)));

        let decided = committed.map(|(Self { verdict, positions, .. }, vote)| CommitDecision {
            succeeded: verdict.succeeded,
            vote,
            positions: find(positions).map_or_default(|_| positions.clone()),
        });
        let time = committed.and_then(|(notice, _)| notice.verdict.time);
        Command {
            attribution: time.map(|time| Attribution::dated(None, time)),
            ..Change::txn_step(TxnStep::Finish { id, decided }).into()
        }
    }
}

impl From<Decision> for CommitNotice {
    fn from(decision: Decision) -> Self {
        Self { verdict: decision.verdict(), votes: decision.votes, positions: decision.positions }
    }
}

impl Decision {
    /// The encoded decision record of an aborted transaction.
    pub(in crate::state_machine) const ABORTED: [u8; 1] = [ABORTED];

    pub(in crate::state_machine) fn encode(&self) -> Vec<u8> {
        let mut row = Vec::new();
        if self.positions.is_empty() {
            row.push(COMMITTED);
        } else {
            row.push(COMMITTED_WITH_POSITIONS);
            put_votes(&mut row, &self.positions);
        }

        row.extend_from_slice(&self.since.as_millis().to_le_bytes());
        row.extend_from_slice(&self.not_after.as_millis().to_le_bytes());
        put_votes(&mut row, &self.votes);
        self.outcome.put(&mut row);
        row.extend(self.time.into_iter().flat_map(|time| time.as_millis().to_le_bytes()));
        row
    }

    /// Decodes a decision row. Returns `None` if the transaction was aborted.
    pub(in crate::state_machine) fn read(row: &[u8]) -> Result<Option<Self>> {
        if row == Self::ABORTED {
            return Ok(None);
        }
        Self::decode(row).map(Some).ok_or_else(malformed)
    }

    pub(super) fn decode(row: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(row);
        let decision = Self {
            positions: match cursor.u8()? {
                COMMITTED => TxnPositions::new(),
                COMMITTED_WITH_POSITIONS => read_votes(&mut cursor)?,
                _ => return None,
            },
            since: Timestamp::from_millis(cursor.u64()?),
            not_after: Timestamp::from_millis(cursor.u64()?),
            votes: read_votes(&mut cursor)?,
            outcome: TxnOutcome::read(&mut cursor)?,
            time: if cursor.is_empty() {
                None
            } else {
                Some(Timestamp::from_millis(cursor.u64()?))
            },
        };
        cursor.is_empty().then_some(decision)
    }

    /// Decodes a row of [`decided_rows`]. Returns `None` if the transaction was aborted.
    ///
    /// # Errors
    ///
    /// CORRUPTION if the row is malformed.
    pub fn of_row(key: &[u8], row: &[u8]) -> Result<Option<(TxnId, Self)>> {
        let id = id_of(key).ok_or_else(malformed)?;
        Ok(Self::read(row)?.map(|decision| (id, decision)))
    }

    /// Returns true if all of the transaction's conditions were met.
    pub const fn succeeded(&self) -> bool {
        self.outcome.succeeded()
    }

    /// Returns the part of the decision that the participants need.
    pub const fn verdict(&self) -> Verdict {
        Verdict { succeeded: self.succeeded(), time: self.time }
    }
}
