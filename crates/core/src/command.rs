//! The commands of a shard's replicated state machine, and their outcomes.

#[doc(hidden)]
pub use kvstore_internal_core::command::{
    Backfill, IndexCommand, MIGRATED_OWNER, Update, put_votes, read_votes,
};
pub use kvstore_internal_core::command::{
    ChangeLogUpdate, Commit, CommitDecision, Condition, CopiedRow, DecodeError, FoundValue,
    LeaseBacklog, LeaseError, LeaseRef, LeaseUser, Operation, OperationError, OperationResult,
    ParticipantResults, Postponement, Predicate, Prepare, PrepareNumber, PrepareNumbers,
    PreparedResult, Proposal, Split, TtlSeconds, Txn, TxnId, TxnOutcome, TxnStep, TxnStepResult,
    lease_hash, new_lease_id, put_lease_ids, read_lease_ids,
};
#[doc(hidden)]
pub use kvstore_internal_core::compat::commands::EntryRules;
pub use kvstore_internal_core::compat::commands::{
    Change, Command, LeaseCommand, LeaseOutcome, Outcome, decode_outcomes, encode_outcomes,
};

pub use crate::compat::command::*;

/// The commands of a shard in etcd mode, and their outcomes.
#[doc(hidden)]
pub mod etcd {
    pub use kvstore_internal_core::command::etcd::{
        Comparison, EtcdCommand, EtcdError, EtcdOperation, EtcdOperationResult, EtcdOutcome,
        EtcdPut, EtcdRead, EtcdResponse, EtcdTxn, KeySpan, Operand, PutLease, RangeCollector,
        RangeQuery, RangeResult, Record, RecordMeta, Revision, SortTarget, TXN_DEPTH_MAX,
        TxnResult, etcd_key, is_etcd_key, native_key,
    };
}

/// Field encodings that commands and peer messages share.
#[doc(hidden)]
pub mod fields {
    pub use kvstore_internal_core::command::fields::{
        read_bool, read_count, read_key, read_many, read_text,
    };
}
