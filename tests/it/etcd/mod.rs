//! The etcd API of a node in etcd mode.

mod backup;
mod bad_input;
mod cli;
mod gateway;
mod indexes;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod migrate;
mod operators;
mod quotas;
mod roles;
mod snapshot;
mod support;
mod usage;
mod watch;
mod watch_roles;
