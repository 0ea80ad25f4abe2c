//! The gRPC and REST APIs.

mod bad_input;
mod conditions;
mod config_conflicts;
mod error_causes;
mod expiry;
mod history_policies;
mod indexes;
mod interfaces;
mod multiplex;
mod pipeline;
mod query_input;
mod query_options;
mod rest;
mod rest_documents;
mod session;
mod snapshot;
mod streams;
mod totals;
mod transport;
mod txn;
mod versions;
mod watch;
mod write_guards;
