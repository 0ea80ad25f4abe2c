//! The replicated state machine of a shard: turns the commands of a log entry into one engine
//! batch, and defines the shard's rows.

pub use kvstore_internal_db::state_machine::{
    ChangeLogBounds, Changes, Event, EventKind, StoredRow, decode_events,
};

pub use crate::compat::state_machine::*;
