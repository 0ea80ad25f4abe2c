//! Reads and writes etcd snapshots.
