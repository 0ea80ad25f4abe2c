//! Recovery of orphaned cross-shard transactions, whose coordinator died or could not reach a
//! shard. Each shard's leader resolves the orphans in its shard.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kvstore_core::command::{TxnId, TxnStep};
use kvstore_core::error::Result;
use kvstore_core::types::ShardId;
use kvstore_storage::util::time::Timestamp;
use tokio::time::Instant;

use super::Transactions;
use crate::injected_bugs::{self, Bug};
use crate::shard::Shard;
use crate::state_machine::locks::Decision;

/// Maximum lifetime of a coordinator, regardless of the client's deadline. A coordinator that ran
/// longer could resend Commit after the commit record was deleted, and apply the transaction twice.
pub(super) const COORDINATED_MAX: Duration = Duration::from_mins(1);

/// Once a commit decision is this old, the primary shard's leader takes over sending it to the
/// participants. The coordinator has stopped by then.
const DECIDED_FOR: Duration = COORDINATED_MAX.saturating_mul(2);

/// The pause after a scan that found no orphaned commit record. The scan reads the records of all
/// recent transactions, and an orphaned record holds no locks.
const DECISION_SCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Timeout of one recovery pass. The next pass retries.
const WITHIN: Duration = Duration::from_secs(2);

impl Transactions<'_> {
    /// Resolves orphaned transactions in the shards that this node leads, and deletes the decisions
    /// that all participants have applied.
    pub async fn end_left_transactions(self) {
        let deadline = Instant::now() + WITHIN;
        let followed = self.state.take_finished().into_iter();
        // If this fails, the primary shard's leader deletes the decisions later.
        join_all(followed.map(|(home, ids)| self.forget(home, ids, deadline))).await;

        // The coordinators of a new leader's locks have probably failed with its predecessor.
        let led =
            self.router.shards().iter().filter_map(|shard| Some((shard.id(), shard.ready_term()?)));
        let terms: BTreeMap<_, _> = led.collect();
        let earlier = std::mem::replace(&mut *self.state.searched_terms.lock(), terms.clone());
        let is_new =
            |id: ShardId| terms.get(&id).is_some_and(|term| earlier.get(&id) != Some(term));

        let deadline = Instant::now() + WITHIN;
        let unfinished = self.router.shards().iter().filter(|shard| shard.has_unfinished());
        join_all(unfinished.map(|it| self.resolve_orphans_in(it, is_new(it.id()), deadline))).await;
    }

    async fn resolve_orphans_in(self, shard: &Shard, is_after_election: bool, deadline: Instant) {
        let found = shard.overdue(is_after_election).and_then(|held| {
            let decided = self.orphaned_decisions(shard)?;
            Ok((held, decided))
        });
        let (held, decided) = match found {
            Ok(found) => found,
            Err(error) => {
                tracing::error!(shard = %shard.id(), %error, "cannot read transaction locks");
                return;
            }
        };

        let unlocked = held
            .into_iter()
            .map(|(id, held)| self.unlock(shard.id(), id, (held.home, held.not_after), deadline));
        let followed = decided
            .into_iter()
            .map(|(id, decision)| self.finish_and_forget(shard.id(), id, decision, deadline));
        let (unlocked, followed) =
            futures::future::join(join_all(unlocked), join_all(followed)).await;

        for error in unlocked.into_iter().chain(followed).filter_map(Result::err) {
            tracing::debug!(shard = %shard.id(), %error, "cannot resolve an orphaned transaction yet");
        }
    }

    fn orphaned_decisions(self, shard: &Shard) -> Result<Vec<(TxnId, Decision)>> {
        let now = Instant::now();
        let next_scans = &self.state.next_decision_scans;
        if next_scans.lock().get(&shard.id()).is_some_and(|next| now < *next) {
            return Ok(Vec::new());
        }

        let found = shard.decided_for(DECIDED_FOR)?;
        if found.is_empty() {
            next_scans.lock().insert(shard.id(), now + DECISION_SCAN_INTERVAL);
        }
        Ok(found)
    }

    /// Resolves a transaction that holds locks on `shard`, and applies the decision there. `home` is its
    /// primary shard, and `not_after` its commit deadline.
    pub(super) async fn unlock(
        self,
        shard: ShardId,
        id: TxnId,
        (home, not_after): (ShardId, Timestamp),
        deadline: Instant,
    ) -> Result<()> {
        let notice = if injected_bugs::is(Bug::ExpiredLocks) {
            None
        } else {
            self.resolve_on_primary(home, id, not_after, deadline).await?
        };
        self.finish(shard, id, notice.as_ref(), deadline).await
    }

    /// Sends a commit decision to all participants, and then deletes the decision from the primary
    /// shard (`home`).
    async fn finish_and_forget(
        self,
        home: ShardId,
        id: TxnId,
        decision: Decision,
        deadline: Instant,
    ) -> Result<()> {
        if injected_bugs::is(Bug::EarlyForget) {
            self.forget(home, vec![id], deadline).await?;
        }
        self.finish_all(id, &decision.into(), deadline).await?;
        self.forget(home, vec![id], deadline).await
    }

    async fn forget(self, home: ShardId, ids: Vec<TxnId>, deadline: Instant) -> Result<()> {
        self.take_txn_step(home, TxnStep::Forget { ids }, deadline).await.map(drop)
    }
}
