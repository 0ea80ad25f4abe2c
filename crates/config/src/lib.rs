//! Configuration loading: merges files, environment variables and command-line options into one
//! typed `Config`.
//!
//! This facade exports the released items of `kvstore-internal-config`. Programs use it through the
//! `kvstore` crate.

mod compat;
#[doc(hidden)]
pub mod traces;

#[doc(hidden)]
pub use kvstore_internal_config::EtcdSettings;
pub use kvstore_internal_config::{
    Backup, CLIENT_ENVIRONMENT, Check, Cluster, Compaction, Config, ConfigError, Cors,
    DetectedMemory, Engine, Grpc, HashRing, Http2, Jwt, KEYS, Key, Limits, LoadedConfig, LogFormat,
    LogLevel, Logging, MASK, Member, Memory, Node, Origin, Problem, REPLICATION_FACTOR_MAX, Raft,
    Renew, Sampler, Server, Setting, Shutdown, Sources, SplitMode, Storage, SyncMode,
    TEST_ENVIRONMENT, TraceProtocol, Traces, duration, endpoint, environment, environment_name,
    load, memory, size,
};

pub use crate::compat::root::*;
