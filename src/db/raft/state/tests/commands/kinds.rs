//! The kinds of commands, and how often each is generated.

use kvstore_core::command::{
    Change, IndexCommand, KeyHistoryCommand, LeaseCommand, QuotaCommand, Reshard, Split, TxnStep,
};

macro_rules! command_kinds {
    ($($kind:ident: $weight:literal),* $(,)?) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(in super::super) enum CommandKind { $($kind,)* Etcd }

        /// Every kind of command of an ordinary shard, with the relative frequency at which it is
        /// generated.
        pub(in super::super) const COMMAND_KINDS: &[(CommandKind, u32)] = &[$((CommandKind::$kind, $weight)),*];
    };
}

command_kinds! {
    Put: 30, Delete: 4, PutMany: 10, DeleteMany: 12, Txn: 10, Tick: 3, Check: 1, History: 3,
    Prepare: 6, Commit: 6, Finish: 12, Settle: 2, Forget: 2,
    Begin: 1, Close: 1, Receive: 1, AlignClock: 1, Rows: 1, Serve: 1, Drain: 1, SourceRows: 1,
    ContinueLog: 1, Checkpoint: 1, Resume: 1, DropLeases: 1,
    Update: 20, Grant: 5, Renew: 2, Revoke: 2, Expire: 3, Release: 2, Postpone: 2,
    SetCatalog: 2, Backfill: 6, SetPolicies: 3, Reconcile: 4, Purge: 2,
    PurgeKeys: 2, AdvanceClock: 1,
    SetQuotas: 2, Mark: 1, Recount: 1,
}

impl CommandKind {
    pub(in super::super) fn of(change: &Change) -> Self {
        match change {
            Change::Put { .. } => Self::Put,
            Change::Delete { .. } => Self::Delete,
            Change::PutMany { .. } => Self::PutMany,
            Change::DeleteMany { .. } => Self::DeleteMany,
            Change::Txn(txn) if txn.conditions.is_empty() => Self::Update,
            Change::Txn(_) => Self::Txn,
            Change::Lease(command) => match command {
                LeaseCommand::Grant { .. } => Self::Grant,
                LeaseCommand::Renew { .. } => Self::Renew,
                LeaseCommand::Revoke { .. } => Self::Revoke,
                LeaseCommand::Expire { .. } => Self::Expire,
                LeaseCommand::Release { .. } => Self::Release,
                LeaseCommand::Postpone(_) => Self::Postpone,
            },
            Change::Etcd(_) => Self::Etcd,
            Change::Index(command) => match **command {
                IndexCommand::SetCatalog(_) => Self::SetCatalog,
                IndexCommand::Backfill(_) => Self::Backfill,
            },
            Change::KeyHistory(command) => match **command {
                KeyHistoryCommand::SetCatalog(_) => Self::SetPolicies,
                KeyHistoryCommand::Reconcile { .. } => Self::Reconcile,
                KeyHistoryCommand::Purge { .. } => Self::Purge,
                KeyHistoryCommand::PurgeKeys { .. } => Self::PurgeKeys,
                KeyHistoryCommand::AdvanceClock(_) => Self::AdvanceClock,
            },
            Change::Quota(command) => match **command {
                QuotaCommand::SetCatalog(_) => Self::SetQuotas,
                QuotaCommand::Mark { .. } => Self::Mark,
                QuotaCommand::Recount(_) => Self::Recount,
            },
            Change::Tick => Self::Tick,
            Change::Check { .. } => Self::Check,
            Change::History(_) => Self::History,
            Change::TxnStep(step, _) => match **step {
                TxnStep::Prepare(_) => Self::Prepare,
                TxnStep::Commit(_) => Self::Commit,
                TxnStep::Finish { .. } => Self::Finish,
                TxnStep::Settle { .. } => Self::Settle,
                TxnStep::Forget { .. } => Self::Forget,
            },
            Change::Split(Split::Begin { .. }) => Self::Begin,
            Change::Split(Split::Close { .. }) => Self::Close,
            Change::Split(Split::Receive { .. }) => Self::Receive,
            Change::Split(Split::AlignClock { .. }) => Self::AlignClock,
            Change::Split(Split::Rows { .. }) => Self::Rows,
            Change::Split(Split::Serve { .. }) => Self::Serve,
            Change::Reshard(Reshard::Drain { .. }) => Self::Drain,
            Change::Reshard(Reshard::Rows { .. }) => Self::SourceRows,
            Change::Reshard(Reshard::ContinueLog { .. }) => Self::ContinueLog,
            Change::Reshard(Reshard::Checkpoint { .. }) => Self::Checkpoint,
            Change::Reshard(Reshard::Resume { .. }) => Self::Resume,
            Change::Reshard(Reshard::DropLeases { .. }) => Self::DropLeases,
        }
    }
}
