//! Proposes the steps of a quota recount, which `state_machine/quotas/recount.rs` computes.

use kvstore_core::command::QuotaCommand;
use kvstore_core::error::{Error, Reason, Result};

use super::Shard;
use crate::raft::blocking::offload;
use crate::state_machine::quotas::recount;
use crate::test_mode::is_unit_test;

impl Shard {
    /// True if this node leads the open shard, and its recount can take a step. Performs no I/O.
    pub(crate) fn has_recount_work(&self) -> bool {
        self.open_leader().is_some_and(|replica| recount::is_due(&replica.state().head()))
    }

    /// Takes the next step of the recount, if there is one.
    ///
    /// # Errors
    ///
    /// Read and write errors, after which the step can be repeated.
    pub(crate) async fn recount_step(&self) -> Result<()> {
        let Some(replica) = self.open_leader() else { return Ok(()) };
        let head = replica.state().head();
        let engine = replica.state().engine();

        // In tests, even a small pass takes many steps.
        let rows_max = if is_unit_test() { 16 } else { 1_000 };
        let step = offload(move || recount::next_step(&*engine, &head, rows_max)).await;
        let step = step.map_err(|error| Error::new(Reason::Internal, error.to_string()))??;

        let Some(step) = step else { return Ok(()) };
        self.propose_command(QuotaCommand::Recount(step).into())?.await.map(drop)
    }
}
