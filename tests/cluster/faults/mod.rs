//! Crashes, pauses, partitions and failing disks.

mod corruption;
#[cfg(target_os = "linux")]
mod disk;
mod everything;
mod failover;
mod replicas;
mod shutdown;
mod standalone;
