//! The cluster harness.
//!
//! `process` and `cluster` start nodes, `operator` runs admin commands, and `proxy` is the network
//! between nodes. `client` and `load` generate the workload, `nemesis` injects faults, `statistics`
//! measures their effect, and `scenario` drives a run. The `linz` crate checks linearizability.

pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod document_calls;
pub(crate) mod load;
pub(crate) mod mixed;
pub(crate) mod nemesis;
pub(crate) mod operator;
pub(crate) mod process;
pub(crate) mod proxy;
pub(crate) mod scenario;
pub(crate) mod statistics;
