//! The result of a two-phase commit step, with its quota findings, its history time and its change log
//! positions.

use std::num::NonZeroU64;

use kvstore_storage::util::time::Timestamp;

use super::{Outcome, QuotaFindings, TxnPositions, TxnStepResult};

/// The result of a two-phase commit step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetailedStep {
    /// The result.
    pub result: TxnStepResult,
    /// What a Prepare has found out about full tenants. The Commit must carry these findings.
    pub findings: QuotaFindings,
    /// For a Prepare, the earliest history time that the transaction may get. For a Commit or a
    /// Settle, the time of the committed transaction.
    pub time: Option<Timestamp>,
    /// For a Prepare from cluster version 8, the number of the shard's next change log row.
    pub next_change: Option<NonZeroU64>,
    /// For a Commit or a Settle, the positions of the committed transaction.
    pub positions: TxnPositions,
}

impl DetailedStep {
    pub(super) const fn has_positions(&self) -> bool {
        self.next_change.is_some() || !self.positions.is_empty()
    }
}

impl From<TxnStepResult> for DetailedStep {
    fn from(result: TxnStepResult) -> Self {
        Self {
            result,
            findings: QuotaFindings::default(),
            time: None,
            next_change: None,
            positions: TxnPositions::new(),
        }
    }
}

impl From<DetailedStep> for Outcome {
    /// Returns the oldest form that holds the details.
    fn from(step: DetailedStep) -> Self {
        if step.findings.is_empty() && step.time.is_none() && !step.has_positions() {
            return Self::TxnStep(Box::new(step.result));
        }
        Self::DetailedStep(Box::new(step))
    }
}

impl TryFrom<Outcome> for DetailedStep {
    type Error = Outcome;

    /// Fails if the shard has rejected the step.
    fn try_from(outcome: Outcome) -> Result<Self, Outcome> {
        match outcome {
            Outcome::TxnStep(result) => Ok((*result).into()),
            Outcome::DetailedStep(step) => Ok(*step),
            other => Err(other),
        }
    }
}
