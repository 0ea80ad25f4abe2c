//! Saves the time of each shard together with the wall clock's time, so that a restarted node can
//! work out how long it was down (`raft/clock.rs`).
//!
//! Only the offset between the two clocks matters, so an idle node does not write. The file is
//! rewritten when an offset changes, for example because the wall clock was set, which keeps that
//! jump from counting as downtime later.
//!
//! Counting too much downtime loses keys, while counting too little only extends their TTLs. A
//! restarted replica therefore makes no guess at all in two cases:
//!
//! * The wall clock was behind by an unknown amount, and may have been corrected (`setback.rs`).
//! * Its log has entries of a later term than the file, whose leader may have chosen another time.
//!
//! # On-disk format
//!
//! `clocks.json` (`util/fs/sealed`) is a [`ClockFile`], with times in milliseconds since 1970. Without
//! it, a node has no opinion on how long it was down. Release 0.3.0 neither writes nor reads the
//! optional fields, and older releases ignore the file.

mod setback;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvstore_core::cluster::{OLDEST_VERSION, VersionGate as _};
use kvstore_storage::util::fs::{FileSystem, read_sealed, write_sealed};
use kvstore_storage::util::time::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use uuid::Uuid;

use self::setback::{SKEW_MAX, Setback, SetbackTracker};
use super::Host;
use crate::injected_bugs::{self, Bug};
use crate::raft::Settings;
use crate::raft::blocking::blocking;
use crate::raft::clock::{ClockReading, SLEW_DIVISOR, STANDALONE_TOLERANCE};
use crate::raft::state::ReplicaState;

/// The name of the file in the data directory.
pub const FILE: &str = "clocks.json";
const VERSION: u32 = 1;

/// A shard needs up to 200 bytes, and a node can have two layouts of 4,096 shards.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Interval between comparisons of the current offsets with the saved offsets.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Delay after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Whether TTLs count down while no replica of a shard runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Downtime {
    Counted,
    Ignored,
}

/// The file as it was last written, and the state from which the next version is computed.
pub(super) struct SavedClocks {
    file: ClockFile,
    /// Serializes writes. It is a separate lock, so that a slow disk does not block readers of `file`.
    writer: Arc<Mutex<()>>,
    tracker: SetbackTracker,
    /// The expected wall clock time in the file that the node started with.
    previous_wall: Timestamp,
    /// The accurate shard times in that file. Each is removed once the shard's time is known again.
    previous_times: BTreeMap<u32, Timestamp>,
}

#[derive(Default, Serialize, Deserialize)]
struct ClockFile {
    version: u32,
    cluster: Uuid,
    /// Always written as true, like the two flags below, because release 0.7.0 reads them after a
    /// rollback.
    peers_can_sync: bool,
    /// The cluster version, which selects the entry rules. Saved here because shards may elect their
    /// leaders before the node has loaded the cluster state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster_version: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_version_4_rules: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_version_5_rules: bool,
    /// The wall clock's time when `shards` were read.
    wall: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    setback: Option<Setback>,
    shards: BTreeMap<u32, SavedClock>,
}

/// The stored form of a [`ClockReading`].
#[derive(Serialize, Deserialize)]
struct SavedClock {
    stamp: u64,
    time: u64,
    guess: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    sync: Option<SyncState>,
}

/// The synchronization from which a [`SavedClock`] derives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SyncState {
    epoch: u64,
    /// The last Raft term in which the replica was certain of the time.
    term: u64,
    is_certain: bool,
}

impl SavedClocks {
    pub(super) fn load(settings: &Settings, directory: &Path) -> Self {
        let file = ClockFile::read(&*settings.fs, settings.cluster, directory);
        let previous_wall = file.expected_wall();
        let tracker =
            SetbackTracker::new(settings.clock.now(), settings.clock.steady(), previous_wall);

        let accurate = file.shards.iter().filter(|(_, it)| it.sync.is_some_and(|it| it.is_certain));
        let previous_times =
            accurate.map(|(shard, it)| (*shard, Timestamp::from_millis(it.guess))).collect();
        Self { file, writer: Arc::default(), tracker, previous_wall, previous_times }
    }

    /// Converts the `reading` of `shard`, taken in `term` at the monotonic time `at`, for the file.
    fn record(&mut self, shard: u32, reading: ClockReading, term: u64, at: Duration) -> SavedClock {
        let ClockReading { stamp, time, guess, is_certain, epoch } = reading;
        // The shard's progress reveals a wall clock that is behind, but not behind the saved time.
        if let Some(&previous) = self.previous_times.get(&shard) {
            let passed = time.saturating_since(previous);
            let passed = passed.saturating_sub(passed / SLEW_DIVISOR);
            self.tracker.observe(at, self.previous_wall.saturating_add(passed));
        }
        if is_certain {
            self.previous_times.remove(&shard);
        }

        let saved = self.file.shards.get(&shard).and_then(|saved| saved.sync);
        let term = if is_certain { term } else { saved.unwrap_or_default().term };
        SavedClock {
            stamp: stamp.as_millis(),
            time: time.as_millis(),
            guess: guess.as_millis(),
            sync: Some(SyncState { epoch, term, is_certain }),
        }
    }
}

impl ClockFile {
    /// Reads the file in `directory`. An unreadable file, or that of another cluster, counts as empty.
    fn read(fs: &dyn FileSystem, cluster: Uuid, directory: &Path) -> Self {
        let read = || -> io::Result<Self> {
            let text = read_sealed(fs, directory, FILE, FILE_BYTES_MAX)?;
            let Some(text) = text else { return Ok(Self::default()) };
            let file: Self = serde_json::from_slice(&text)?;
            if file.version != VERSION {
                return Err(io::Error::other(format!("unknown format version {}", file.version)));
            }
            Ok(if file.cluster == cluster { file } else { Self::default() })
        };
        blocking(read).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read {FILE}; this node's downtime may not count toward TTLs");
            Self::default()
        })
    }

    /// Returns the wall clock's setback when the file was written. For a file that does not record
    /// it, the only evidence is a shard whose time is ahead of the wall clock.
    fn setback(&self) -> Setback {
        if injected_bugs::is(Bug::CorrectionIsDowntime) {
            return Setback::default();
        }
        self.setback.unwrap_or_else(|| {
            let latest = self.shards.values().map(|saved| saved.time).max().unwrap_or(0);
            Setback { millis: latest.saturating_sub(self.wall), is_lower_bound: false }
        })
    }

    /// Returns the time that the wall clock should have shown when the file was written.
    fn expected_wall(&self) -> Timestamp {
        Timestamp::from_millis(self.wall).saturating_add(self.setback().duration())
    }

    /// Guesses the time of a shard when the wall clock shows `wall`. `log_term` is the term of the
    /// last entry in the replica's log.
    fn guess(&self, saved: &SavedClock, wall: Timestamp, log_term: u64) -> Option<Timestamp> {
        let is_outdated = saved.sync.is_some_and(|sync| sync.term < log_term)
            && !injected_bugs::is(Bug::OutdatedGuess);
        if is_outdated || self.setback().is_lower_bound {
            return None;
        }

        // The downtime may be negative, which undoes a guess by a wall clock that was ahead.
        let downtime = i128::from(wall.as_millis()) - i128::from(self.expected_wall().as_millis());
        u64::try_from(i128::from(saved.guess) + downtime).ok().map(Timestamp::from_millis)
    }

    /// True if this file need not replace the `saved` file. Offsets may differ by `tolerance`.
    fn is_close_to(&self, saved: &Self, tolerance: Duration) -> bool {
        let is_close = |(new, old): (&SavedClock, &SavedClock)| {
            let offset = i128::from(new.guess) - i128::from(self.wall);
            let change = offset.abs_diff(i128::from(old.guess) - i128::from(saved.wall));
            // A busy follower is often uncertain for a moment, which is not worth a write.
            let is_synced_again = new.sync != old.sync && new.sync.is_some_and(|it| it.is_certain);
            change <= tolerance.as_millis() && !is_synced_again
        };
        self.cluster_version == saved.cluster_version
            && self.setback().is_lower_bound == saved.setback().is_lower_bound
            && self.setback().duration().abs_diff(saved.setback().duration()) <= tolerance
            && self.shards.keys().eq(saved.shards.keys())
            && self.shards.values().zip(saved.shards.values()).all(is_close)
    }
}

/// Makes the first start of a restored node in `directory` treat the time since its data was copied as
/// downtime. `stamps` has the stored time of each shard. A copy does not record how far a shard's clock
/// was from the wall clock, so this assumes that they agreed. Performs blocking I/O.
pub fn count_age_as_downtime(
    fs: &dyn FileSystem,
    directory: &Path,
    cluster: Uuid,
    stamps: &[(u32, Timestamp)],
    wall: Timestamp,
) -> io::Result<()> {
    let wall = wall.as_millis();
    let clock = |(shard, stamp): &(u32, Timestamp)| {
        let stamp = stamp.as_millis();
        (*shard, SavedClock { stamp, time: stamp, guess: wall.max(stamp), sync: None })
    };

    let shards = stamps.iter().filter(|it| it.1 != Timestamp::BEGINNING).map(clock).collect();
    let file = ClockFile { version: VERSION, cluster, wall, shards, ..ClockFile::default() };
    write_sealed(fs, directory, FILE, serde_json::to_vec(&file)?)
}

/// Saves the clocks of the local shards, and restores them after a restart.
pub struct ShardClocks {
    host: Arc<Host>,
    /// The shard clocks as they were last written to disk.
    saved_clocks: Mutex<SavedClocks>,
    downtime: Downtime,
}

impl ShardClocks {
    pub(super) fn new(host: &Arc<Host>, downtime: Downtime) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            saved_clocks: Mutex::new(SavedClocks::load(&host.settings, &host.directory)),
            downtime,
        })
    }

    /// Initializes the clock of a shard's replica that is about to start. `log_term` is the term of
    /// the last entry in its log.
    pub(super) fn restore_clock(&self, state: &ReplicaState, log_term: u64) {
        let machine = &self.host.settings.clock;
        let file = &mut self.saved_clocks.lock().file;
        if let Some(saved) = file.shards.get_mut(&state.group().0) {
            // A file of release 0.3.0 has no terms, and is assumed to be current.
            saved.sync.get_or_insert(SyncState { epoch: 0, term: log_term, is_certain: false });
        }

        let saved = file.shards.get(&state.group().0).map(|saved| ClockReading {
            stamp: Timestamp::from_millis(saved.stamp),
            time: Timestamp::from_millis(saved.time),
            guess: file
                .guess(saved, machine.now(), log_term)
                .filter(|_| self.downtime == Downtime::Counted)
                .unwrap_or(Timestamp::BEGINNING),
            is_certain: false,
            epoch: saved.sync.unwrap_or_default().epoch,
        });
        state.clock().recover(machine.steady(), saved, self.host.settings.election_timeout / 2);
    }

    /// Returns the cluster version whose rules new entries may use, even before a restarted node
    /// has loaded the cluster state.
    pub(super) fn rules_version(&self) -> u32 {
        let saved = self.saved_clocks.lock().file.cluster_version;
        self.host.active_version().max(saved).unwrap_or(0).max(OLDEST_VERSION)
    }

    /// Keeps the file current until the node stops.
    pub(super) async fn keep_clocks_saved(self: Arc<Self>) {
        let mut was_behind = false;
        loop {
            let is_saved = self.save_clocks(false);

            let setback = self.saved_clocks.lock().file.setback().duration();
            let is_behind = setback > SKEW_MAX;
            if is_behind && !was_behind && self.downtime == Downtime::Counted {
                tracing::warn!(
                    seconds = setback.as_secs(),
                    "the wall clock is behind a time that this node has already seen, so downtime may not count toward TTLs; correct the clock, or if it is correct, stop the node and delete {FILE} and {FILE}.copy"
                );
            }
            was_behind = is_behind;

            // If the runtime was dropped during the write, end here, because a timer would panic.
            tokio::task::yield_now().await;
            sleep(if is_saved { POLL_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Writes the file if it is outdated or the node `is_stopping`. Returns false if that fails.
    pub fn save_clocks(&self, is_stopping: bool) -> bool {
        // The file must keep the clocks of the shards that are not open yet.
        if self.host.awaits_migration() {
            return true;
        }

        let machine = &self.host.settings.clock;
        let replicas = self.host.replicas();

        let mut shards = BTreeMap::new();
        for replica in &replicas {
            let clock = replica.state().clock();
            let now = replica.now();
            if now != Timestamp::BEGINNING {
                let term = replica.vote_term();
                let at = machine.steady();
                let mut reading = clock.read(at, None);
                reading.guess = reading.guess.max(now);
                let shard = replica.group().0;
                shards.insert(shard, self.saved_clocks.lock().record(shard, reading, term, at));
            }
        }

        let at = machine.steady();
        let wall = machine.now();
        let current = ClockFile {
            version: VERSION,
            cluster: self.host.settings.cluster,
            peers_can_sync: true,
            cluster_version: Some(self.rules_version()),
            has_version_4_rules: true,
            has_version_5_rules: true,
            wall: wall.as_millis(),
            setback: Some(self.saved_clocks.lock().tracker.measure(at, wall)),
            shards,
        };

        // A follower's estimate varies by up to one heartbeat interval, which is at most this long.
        let tolerance = match replicas.first() {
            Some(replica) if replica.is_alone() => STANDALONE_TOLERANCE,
            _ => self.host.settings.election_timeout / 3,
        };
        if !is_stopping && current.is_close_to(&self.saved_clocks.lock().file, tolerance) {
            return true;
        }

        let writer = Arc::clone(&self.saved_clocks.lock().writer);
        let written = blocking(|| -> io::Result<()> {
            let _writing = writer.lock();
            write_sealed(
                &*self.host.settings.fs,
                &self.host.directory,
                FILE,
                serde_json::to_vec(&current)?,
            )?;
            self.saved_clocks.lock().file = current;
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
