//! End-to-end tests of the public interfaces, over real connections to an in-process node or the
//! built binary.
//!
//! `tests/README.md` maps each guarantee to its test.

mod access;
mod alarms;
mod backup;
mod backup_jobs;
mod bad_input;
mod batch;
mod bench;
mod browsers;
mod cli;
mod cli_documents;
mod cli_lock;
mod cli_usage;
mod client;
mod concurrent_clients;
mod conditions;
mod connections;
mod console;
mod dev;
mod disk;
mod engine;
mod error_causes;
mod expiry;
mod file_modes;
mod first_steps;
mod frames;
mod greedy;
mod health;
mod identities;
mod interfaces;
mod isolation;
mod library;
mod memory;
mod metrics;
mod node;
mod ports;
mod process;
mod public_paths;
mod query_input;
mod released_data;
mod rest;
mod rest_documents;
mod restore;
mod session;
mod signals;
mod snapshot;
mod storage;
mod streams;
mod terminal;
mod tls;
mod transport;
mod txn;
mod watch;
