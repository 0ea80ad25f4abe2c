//! Converts between the released and the working commands and outcomes.
//!
//! These are functions, because `From` implementations would become part of the released types.

#![allow(
    unreachable_patterns,
    clippy::match_wildcard_for_single_variants,
    reason = "the wildcards cover every variant that is added after release 0.4.0"
)]

use super::{Change, Command, LeaseCommand, LeaseOutcome, Outcome};
use crate::command as working;

/// Converts a released command into the command that the server applies.
pub fn working_command(Command { change, request_id }: Command) -> working::Command {
    working::Command { change: working_change(change), request_id, attribution: None }
}

pub(super) fn working_change(change: Change) -> working::Change {
    match change {
        Change::Put { key, value, ttl, if_version } => {
            working::Change::Put { key, value, ttl, if_version }
        }
        Change::Delete { key, if_version } => working::Change::Delete { key, if_version },
        Change::PutMany { entries, ttl } => working::Change::PutMany { entries, ttl },
        Change::DeleteMany { keys, upto } => working::Change::DeleteMany { keys, upto },
        Change::Txn(txn) => working::Change::Txn(txn),
        Change::TxnStep(step) => working::Change::TxnStep(step, None),
        Change::Tick => working::Change::Tick,
        Change::Split(step) => working::Change::Split(step),
        Change::History(update) => working::Change::History(update),
        Change::Check { id } => working::Change::Check { id },
        Change::Lease(command) => working_lease_change(command),
    }
}

fn working_lease_change(command: LeaseCommand) -> working::Change {
    working::Change::Lease(match command {
        LeaseCommand::Grant { id, ttl, owner, leases_max } => {
            working::LeaseCommand::Grant { id, ttl, owner, leases_max }
        }
        LeaseCommand::Renew { ids, user } => working::LeaseCommand::Renew { ids, user },
        LeaseCommand::Revoke { id, user } => working::LeaseCommand::Revoke { id, user },
        LeaseCommand::Expire { ids, at, serving_ms } => {
            working::LeaseCommand::Expire { ids, at, serving_ms }
        }
        LeaseCommand::Release { ids, is_revoked } => {
            working::LeaseCommand::Release { ids, is_revoked }
        }
        LeaseCommand::Postpone(timers) => working::LeaseCommand::Postpone(timers),
        LeaseCommand::Etcd(command) => return working::Change::Etcd(command),
        LeaseCommand::Index(command) => return working::Change::Index(command),
    })
}

/// Returns `None` for a command that release 0.4.0 does not have.
pub(super) fn released_command(command: working::Command) -> Option<Command> {
    let change = match command.change {
        working::Change::Put { key, value, ttl, if_version } => {
            Change::Put { key, value, ttl, if_version }
        }
        working::Change::Delete { key, if_version } => Change::Delete { key, if_version },
        working::Change::PutMany { entries, ttl } => Change::PutMany { entries, ttl },
        working::Change::DeleteMany { keys, upto } => Change::DeleteMany { keys, upto },
        working::Change::Txn(txn) => Change::Txn(txn),
        working::Change::TxnStep(step, None) => Change::TxnStep(step),
        working::Change::Tick => Change::Tick,
        working::Change::Split(step) => Change::Split(step),
        working::Change::History(update) => Change::History(update),
        working::Change::Check { id } => Change::Check { id },
        working::Change::Lease(command) => Change::Lease(released_lease_command(command)?),
        working::Change::Etcd(command) => Change::Lease(LeaseCommand::Etcd(command)),
        working::Change::Index(command) => Change::Lease(LeaseCommand::Index(command)),
        _ => return None,
    };
    command.attribution.is_none().then_some(Command { change, request_id: command.request_id })
}

fn released_lease_command(command: working::LeaseCommand) -> Option<LeaseCommand> {
    Some(match command {
        working::LeaseCommand::Grant { id, ttl, owner, leases_max } => {
            LeaseCommand::Grant { id, ttl, owner, leases_max }
        }
        working::LeaseCommand::Renew { ids, user } => LeaseCommand::Renew { ids, user },
        working::LeaseCommand::Revoke { id, user } => LeaseCommand::Revoke { id, user },
        working::LeaseCommand::Expire { ids, at, serving_ms } => {
            LeaseCommand::Expire { ids, at, serving_ms }
        }
        working::LeaseCommand::Release { ids, is_revoked } => {
            LeaseCommand::Release { ids, is_revoked }
        }
        working::LeaseCommand::Postpone(timers) => LeaseCommand::Postpone(timers),
        _ => return None,
    })
}

/// Converts a released outcome into the outcome that the server uses.
pub fn working_outcome(outcome: Outcome) -> working::Outcome {
    match outcome {
        Outcome::Put { version } => working::Outcome::Put { version },
        Outcome::Delete { deleted } => working::Outcome::Delete { deleted },
        Outcome::PutMany { count } => working::Outcome::PutMany { count },
        Outcome::DeleteMany { done, deleted, upto } => {
            working::Outcome::DeleteMany { done, deleted, upto }
        }
        Outcome::Txn(outcome) => working::Outcome::Txn(outcome),
        Outcome::TxnStep(result) => working::Outcome::TxnStep(result),
        Outcome::Locked => working::Outcome::Locked,
        Outcome::Mismatch { expected, actual } => working::Outcome::Mismatch { expected, actual },
        Outcome::RequestIdReused => working::Outcome::RequestIdReused,
        Outcome::Split { done } => working::Outcome::Split { done },
        Outcome::Closed => working::Outcome::Closed,
        Outcome::Deferred => working::Outcome::Deferred,
        Outcome::TooLarge => working::Outcome::TooLarge,
        Outcome::RetryTooLarge => working::Outcome::RetryTooLarge,
        Outcome::Tick => working::Outcome::Done,
        Outcome::Lease(outcome) => working_lease_outcome(*outcome),
    }
}

fn working_lease_outcome(outcome: LeaseOutcome) -> working::Outcome {
    working::Outcome::Lease(Box::new(match outcome {
        LeaseOutcome::Granted(id) => working::LeaseOutcome::Granted(id),
        LeaseOutcome::TooMany => working::LeaseOutcome::TooMany,
        LeaseOutcome::IdTaken => working::LeaseOutcome::IdTaken,
        LeaseOutcome::NotOwner(id) => working::LeaseOutcome::NotOwner(id),
        LeaseOutcome::Renewed { ended } => working::LeaseOutcome::Renewed { ended },
        LeaseOutcome::Progress { ended, backlog } => {
            working::LeaseOutcome::Progress { ended, backlog }
        }
        LeaseOutcome::Etcd(outcome) => return outcome.into(),
    }))
}

/// Returns `None` if release 0.4.0 does not have one of the outcomes.
pub fn released_outcomes(outcomes: Vec<working::Outcome>) -> Option<Vec<Outcome>> {
    outcomes.into_iter().map(released_outcome).collect()
}

pub(in crate::compat) fn released_outcome(outcome: working::Outcome) -> Option<Outcome> {
    Some(match outcome {
        working::Outcome::Put { version } => Outcome::Put { version },
        working::Outcome::Delete { deleted } => Outcome::Delete { deleted },
        working::Outcome::PutMany { count } => Outcome::PutMany { count },
        working::Outcome::DeleteMany { done, deleted, upto } => {
            Outcome::DeleteMany { done, deleted, upto }
        }
        working::Outcome::Txn(outcome) => Outcome::Txn(outcome),
        working::Outcome::TxnStep(result) => Outcome::TxnStep(result),
        working::Outcome::Locked => Outcome::Locked,
        working::Outcome::Mismatch { expected, actual } => Outcome::Mismatch { expected, actual },
        working::Outcome::RequestIdReused => Outcome::RequestIdReused,
        working::Outcome::Split { done } => Outcome::Split { done },
        working::Outcome::Closed => Outcome::Closed,
        working::Outcome::Deferred => Outcome::Deferred,
        working::Outcome::TooLarge => Outcome::TooLarge,
        working::Outcome::RetryTooLarge => Outcome::RetryTooLarge,
        working::Outcome::Done => Outcome::Tick,
        working::Outcome::Lease(outcome) => {
            Outcome::Lease(Box::new(released_lease_outcome(*outcome)?))
        }
        working::Outcome::Etcd(outcome) => Outcome::from(*outcome),
        _ => return None,
    })
}

fn released_lease_outcome(outcome: working::LeaseOutcome) -> Option<LeaseOutcome> {
    Some(match outcome {
        working::LeaseOutcome::Granted(id) => LeaseOutcome::Granted(id),
        working::LeaseOutcome::TooMany => LeaseOutcome::TooMany,
        working::LeaseOutcome::IdTaken => LeaseOutcome::IdTaken,
        working::LeaseOutcome::NotOwner(id) => LeaseOutcome::NotOwner(id),
        working::LeaseOutcome::Renewed { ended } => LeaseOutcome::Renewed { ended },
        working::LeaseOutcome::Progress { ended, backlog } => {
            LeaseOutcome::Progress { ended, backlog }
        }
        _ => return None,
    })
}
