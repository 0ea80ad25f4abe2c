//! Admits commands that rewrite stored documents only if the disk has space for their result.
//!
//! The size of such a command says nothing about its cost (`state_machine/disk_cost.rs`), so the
//! leader executes it before appending it. A standalone replica does that for every entry anyway. A
//! Raft leader does a dry run only if the disk could not hold the largest possible entry. It first
//! waits until all earlier entries are applied, so that the dry run is exact.

use kvstore_core::command::{Change, Command, TxnStep};
use kvstore_core::error::Error;
use kvstore_storage::util::time::Timestamp;
use tokio::time::timeout;

use super::Replica;
use crate::injected_bugs::{self, Bug};
use crate::raft::blocking::blocking;
use crate::raft::disk_reservation::Reservation;
use crate::raft::queued::{QueuedCommands, RETRY_AFTER};
use crate::state_machine::disk_cost::{RewriteCost, may_rewrite};

/// Rejecting a command changes the cost of later commands, so the entry is executed again. After
/// this many executions, all remaining rewrites are rejected as overload.
pub(super) const PASSES_MAX: usize = 3;

/// The positions of the commands to reject in ascending order, each with its error.
type Rejections = Vec<(usize, Error)>;

impl Replica {
    /// Rejects the `commands` that a Raft leader has no space or memory for. Returns the timestamp
    /// that the entry must have and its reservation, or `None` if there is nothing to propose now.
    pub(super) async fn admit(
        &self,
        commands: &mut Vec<QueuedCommands>,
    ) -> Option<(Timestamp, Reservation)> {
        let disk = &self.settings.room;
        let rules = self.state.rules();
        let unmeasured = if flatten(commands).any(|command| may_rewrite(command, rules)) {
            Reservation::worst_case(disk, self.free_after_flush())
        } else {
            Some(Reservation::new(disk))
        };
        let may_exceed_memory = self.may_exceed_memory(commands);
        if !may_exceed_memory && let Some(mut reservation) = unmeasured {
            self.track_transactions(&mut reservation, commands, &[]);
            return Some((self.now(), reservation));
        }

        let term = self.led_term()?;
        let drained = async {
            drop(self.proposing.write().await);
            self.wait_applied(self.log.last_log_id()).await
        };
        timeout(self.settings.election_timeout, drained).await.ok()?.ok()?;

        let stamp = self.now();
        let reservation = blocking(|| {
            if may_exceed_memory {
                self.reject_beyond_memory(stamp, commands);
            }
            if let Some(mut reservation) = unmeasured {
                self.track_transactions(&mut reservation, commands, &[]);
                return reservation;
            }

            let ((), reservation) = self.stage_what_fits(commands, |commands| {
                ((), self.state.dry_run(stamp, flatten(commands)))
            });
            reservation
        });

        // The group may have quiesced during a long dry run, which lets the leader's lease expire.
        self.wake_leader().await;
        (!commands.is_empty() && self.led_term() == Some(term)).then_some((stamp, reservation))
    }

    /// Executes `commands` with `stage`, and rejects those that do not fit on the disk. Returns the
    /// result of `stage` for the remaining commands.
    pub(super) fn stage_what_fits<T>(
        &self,
        commands: &mut Vec<QueuedCommands>,
        mut stage: impl FnMut(&mut Vec<QueuedCommands>) -> (T, Vec<RewriteCost>),
    ) -> (T, Reservation) {
        for _ in 0..PASSES_MAX {
            let (staged, costs) = stage(commands);
            match self.reserve(commands, &costs) {
                Ok(reservation) => return (staged, reservation),
                Err(rejections) => reject(commands, rejections),
            }
        }

        let message =
            "the shard is busy with writes that do not fit on its disk; the write was not applied";
        let rules = self.state.rules();
        let rewrites =
            flatten(commands).enumerate().filter(|(_, command)| may_rewrite(command, rules));
        let rejections = rewrites
            .map(|(position, _)| (position, Error::overloaded(message, RETRY_AFTER)))
            .collect();
        reject(commands, rejections);

        let (staged, costs) = stage(commands);
        (staged, self.reserve(commands, &costs).expect("no rewrite is left"))
    }

    /// Reserves space for all `costs` of an entry, or returns the commands that do not fit.
    pub(super) fn reserve(
        &self,
        commands: &[QueuedCommands],
        costs: &[RewriteCost],
    ) -> Result<Reservation, Rejections> {
        let mut reservation = Reservation::new(&self.settings.room);
        if injected_bugs::is(Bug::UnchargedRewrites) {
            return Ok(reservation);
        }

        if !costs.is_empty() {
            let free = self.free_after_flush();
            let all: Vec<_> = flatten(commands).collect();
            let mut rejections = Rejections::new();
            for &RewriteCost { position, bytes } in costs {
                if let Err(error) = reservation.add(bytes, free, all[position].is_delete()) {
                    rejections.push((position, error));
                }
            }
            if !rejections.is_empty() {
                return Err(rejections);
            }
        }

        self.track_transactions(&mut reservation, commands, costs);
        Ok(reservation)
    }

    /// Passes reserved space from each Prepare to its Finish, which cannot be rejected.
    fn track_transactions(
        &self,
        reservation: &mut Reservation,
        commands: &[QueuedCommands],
        costs: &[RewriteCost],
    ) {
        for (position, command) in flatten(commands).enumerate() {
            let Change::TxnStep(step, _) = &command.change else { continue };
            match &**step {
                TxnStep::Prepare(prepare) => {
                    if let Ok(index) = costs.binary_search_by_key(&position, |cost| cost.position) {
                        reservation.keep_for_finish((self.group, prepare.id), costs[index].bytes);
                    }
                }
                TxnStep::Finish { id, .. } => reservation.take_from_prepare((self.group, *id)),
                TxnStep::Commit(_) | TxnStep::Settle { .. } | TxnStep::Forget { .. } => {}
            }
        }
    }

    /// Returns the disk space that remains free once all applied entries are flushed.
    fn free_after_flush(&self) -> u64 {
        // In this order, a concurrent flush is counted twice instead of not at all.
        let unflushed = self.state.unflushed_node_bytes();
        self.settings.room.free_bytes().saturating_sub(unflushed)
    }
}

pub(super) fn flatten(commands: &[QueuedCommands]) -> impl Iterator<Item = &Command> + Clone {
    commands.iter().flat_map(QueuedCommands::commands)
}

pub(super) fn reject(commands: &mut Vec<QueuedCommands>, rejections: Rejections) {
    remove_commands(commands, rejections, QueuedCommands::refuse);
}

/// Removes the rejected commands, starting with the last so that earlier positions stay valid.
pub(super) fn remove_commands<E>(
    commands: &mut Vec<QueuedCommands>,
    rejections: Vec<(usize, E)>,
    respond: impl Fn(QueuedCommands, E),
) {
    debug_assert!(rejections.is_sorted_by_key(|it| it.0), "rejections are in command order");

    let mut index = commands.len();
    let mut start = flatten(commands).count();

    for (position, error) in rejections.into_iter().rev() {
        while start > position {
            index -= 1;
            start -= commands[index].commands().len();
        }
        if !commands[index].defer(position - start) {
            respond(commands.remove(index), error);
        }
    }
}
