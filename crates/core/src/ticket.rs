//! A cancellable one-shot channel for an in-flight command: a `Ticket` for the task that waits
//! for the outcome, and a `Caller` for the side that executes the command.

pub use kvstore_internal_core::compat::ticket::{Caller, Ticket, ticket};
