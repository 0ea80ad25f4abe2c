//! Saves the time of each shard together with the wall clock's time, so that a restarted node can
//! work out how long it was down (`raft/clock.rs`).
//!
//! Only the offset between the two clocks matters, so an idle node does not write. The file is
//! rewritten when an offset changes, for example because the wall clock was set, which keeps that
//! jump from counting as downtime later.
//!
//! # On-disk format
//!
//! `clocks.json` (`util/fs/sealed`) is a [`ClockFile`], with times in milliseconds since 1970. Older
//! releases ignore it. Without it, a node has no opinion on how long it was down.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use uuid::Uuid;

use super::Node;
use crate::cluster::Feature;
use crate::raft::Settings;
use crate::raft::blocking::blocking;
use crate::raft::clock::{ClockReading, STANDALONE_TOLERANCE};
use crate::raft::state::ReplicaState;
use crate::util::fs::{read_sealed, write_sealed};
use crate::util::time::Timestamp;

const FILE: &str = "clocks.json";
const VERSION: u32 = 1;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Interval between comparisons of the current offsets with the saved offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Delay after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Whether TTLs count down while no replica of a shard runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Downtime {
    Counted,
    Ignored,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ClockFile {
    version: u32,
    cluster: Uuid,
    /// True if the cluster version allows [`Feature::ClockSync`]. Saved here because shards may
    /// elect their leaders before the node has loaded the cluster state.
    peers_can_sync: bool,
    /// The wall clock's time when `shards` were read.
    wall: u64,
    shards: BTreeMap<u32, SavedClock>,
}

/// The stored form of a [`ClockReading`].
#[derive(Serialize, Deserialize)]
struct SavedClock {
    stamp: u64,
    time: u64,
    guess: u64,
}

impl ClockFile {
    /// Reads the file in `directory`. An unreadable file, or that of another cluster, counts as empty.
    pub(super) fn read(settings: &Settings, directory: &Path) -> Self {
        let read = || -> io::Result<Self> {
            let text = read_sealed(&*settings.fs, directory, FILE, FILE_BYTES_MAX)?;
            let Some(text) = text else { return Ok(Self::default()) };
            let file: Self = serde_json::from_slice(&text)?;
            if file.version != VERSION {
                return Err(io::Error::other(format!("unknown format version {}", file.version)));
            }
            Ok(if file.cluster == settings.cluster { file } else { Self::default() })
        };
        blocking(read).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {FILE}; this node's downtime may not count toward TTLs");
            Self::default()
        })
    }

    /// True if both files have the same shards, with offsets that differ by at most `tolerance`.
    fn is_close_to(&self, other: &Self, tolerance: Duration) -> bool {
        let is_close = |(own, others): (&SavedClock, &SavedClock)| {
            let offset = i128::from(own.guess) - i128::from(self.wall);
            offset.abs_diff(i128::from(others.guess) - i128::from(other.wall))
                <= tolerance.as_millis()
        };
        self.peers_can_sync == other.peers_can_sync
            && self.shards.keys().eq(other.shards.keys())
            && self.shards.values().zip(other.shards.values()).all(is_close)
    }
}

impl Node {
    /// Initializes the clock of a shard's replica that is about to start.
    pub(super) fn restore_clock(&self, state: &ReplicaState) {
        let (file, machine) = (self.saved_clocks.lock(), &self.settings.clock);
        let downtime = machine.now().saturating_since(Timestamp::from_millis(file.wall));
        let saved = file.shards.get(&state.group().0).map(|saved| ClockReading {
            stamp: Timestamp::from_millis(saved.stamp),
            time: Timestamp::from_millis(saved.time),
            guess: match self.downtime {
                Downtime::Counted => Timestamp::from_millis(saved.guess).saturating_add(downtime),
                Downtime::Ignored => Timestamp::BEGINNING,
            },
            is_certain: false,
        });
        state.clock().recover(machine.steady(), saved, self.settings.election_timeout / 2);
        state.clock().set_peers_can_sync(file.peers_can_sync || self.allows(Feature::ClockSync));
    }

    /// Keeps the file current until the node stops.
    pub(super) async fn keep_clocks_saved(self: Arc<Self>) {
        loop {
            let is_saved = self.save_clocks(false);
            // If the runtime was dropped during the write, end here, because a timer would panic.
            tokio::task::yield_now().await;
            sleep(if is_saved { POLL_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Writes the file if it is outdated or the node `is_stopping`. Returns false if that fails.
    pub(crate) fn save_clocks(&self, is_stopping: bool) -> bool {
        let (machine, replicas) = (&self.settings.clock, self.replicas());
        let peers_can_sync =
            self.allows(Feature::ClockSync) || self.saved_clocks.lock().peers_can_sync;
        let mut shards = BTreeMap::new();
        for replica in &replicas {
            let (clock, now) = (replica.state().clock(), replica.now());
            clock.set_peers_can_sync(peers_can_sync);
            if now != Timestamp::BEGINNING {
                let ClockReading { stamp, time, guess, .. } = clock.read(machine.steady(), None);
                let [stamp, time, guess] = [stamp, time, guess.max(now)].map(Timestamp::as_millis);
                shards.insert(replica.group().0, SavedClock { stamp, time, guess });
            }
        }
        let (cluster, wall) = (self.settings.cluster, machine.now().as_millis());
        let current = ClockFile { version: VERSION, cluster, peers_can_sync, wall, shards };
        // A follower's estimate varies by up to one heartbeat interval, which is at most this long.
        let tolerance = match replicas.first() {
            Some(replica) if replica.is_alone() => STANDALONE_TOLERANCE,
            _ => self.settings.election_timeout / 3,
        };
        if !is_stopping && current.is_close_to(&self.saved_clocks.lock(), tolerance) {
            return true;
        }
        let written = blocking(|| -> io::Result<()> {
            let mut saved = self.saved_clocks.lock();
            write_sealed(&*self.settings.fs, &self.directory, FILE, serde_json::to_vec(&current)?)?;
            *saved = current;
            Ok(())
        });
        if let Err(error) = &written {
            tracing::warn!(%error, "cannot write {FILE}; a restart may miscount this node's downtime");
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests;
