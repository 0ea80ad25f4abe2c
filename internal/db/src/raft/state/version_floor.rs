//! Chooses the starting point for the key versions that a shard assigns after a restore or
//! recovery.
//!
//! Restored data does not record which versions were assigned later, by the original cluster or by
//! an earlier restore of the same backup. Skipping a fixed number of versions could therefore reuse
//! a version. The **version floor** is the time of the restore in microseconds since 1970, which
//! exceeds every earlier version under two assumptions:
//!
//! * The wall clock is not behind the clock of an earlier restore.
//! * Since that restore, a shard has assigned fewer than a million versions per second on average.
//!
//! Floors do not accumulate over restores, so versions stay below 2^53 for two centuries.
//!
//! A clock that is implausible, or behind the restored versions, proves that an assumption is
//! violated. The floor is then a large random distance above the restored versions, and a warning
//! is logged. Versions still grow, and two such restores overlap with a probability of about one
//! in 10^13 per write.

use std::ops::Range;

use super::{ReplicaState, engine_name};
use crate::error::Result;
use crate::injected_bugs::{self, Bug};
use crate::prelude::*;
use crate::raft::types::{GroupId, random_id};
use crate::state_machine::etcd::raise_revision;
use crate::state_machine::{ChangeLogBounds, last_version, record};
use crate::storage::{Durability, Environment, StorageEngine, WriteBatch};
use crate::types::Version;
use crate::util::time::Timestamp;

/// The range of wall clock times that are considered plausible, in microseconds since 1970. It
/// excludes the first day of 1970, because a machine without a hardware clock boots with that date.
/// It ends in the year 2223, so that key versions stay well below 2^53.
const PLAUSIBLE_MICROS: Range<u64> = 100_000_000_000..8_000_000_000_000_000;

/// Minimum gap between the newest restored key version and new key versions, used when the wall
/// clock is not trusted.
const GAP_MIN: u64 = 1 << 40;

/// When the wall clock is not trusted, the gap between restored and new key versions is `GAP_MIN`
/// plus a random number below this value.
const GAP_SPREAD: u64 = 1 << 44;

/// Returns the version floor: all writes after a restore get key versions above it. `last` is the
/// newest version in the restored data, and `now` is the wall clock's time.
pub fn version_floor(last: Version, now: Timestamp) -> Version {
    if injected_bugs::is(Bug::FixedVersionGap) {
        return Version(last.0.saturating_add(1_000_000_000));
    }

    let micros = now.as_millis().saturating_mul(1_000);
    if PLAUSIBLE_MICROS.contains(&micros) && micros >= last.0 {
        return Version(micros);
    }

    let random = u64::from_str_radix(&random_id()[..16], 16).expect("the id is hexadecimal");
    let floor = Version(last.0.saturating_add(GAP_MIN + random % GAP_SPREAD));
    logging::warn!(
        clock_micros = micros,
        restored_version = last.0,
        version_floor = floor.0,
        "the wall clock is implausible or behind the restored key versions (read as microseconds since 1970), so new key versions start at a random offset; check the clock of this machine"
    );
    floor
}

/// Raises the key version counter of `engine` to `floor`. The caller must flush the engine.
pub(super) fn raise(engine: &dyn StorageEngine, floor: Version) -> Result<()> {
    if ChangeLogBounds::read(engine)?.is_some_and(|bounds| bounds.is_etcd()) {
        return raise_revision(engine, floor.0);
    }

    let floor = floor.max(last_version(engine)?);
    let mut batch = WriteBatch::new();
    batch.put(&[&record::LAST_VERSION], &[&floor.0.to_le_bytes()], None);
    engine.write(&batch, Durability::None)?;
    Ok(())
}

impl ReplicaState {
    /// Durably raises the key version counters of all `groups` to the same minimum value, in each
    /// group's initial (generation 0) engine. Performs blocking I/O.
    ///
    /// Empty engines are included, because their shards may have had writes that were lost.
    pub(crate) fn raise_versions(
        environment: &dyn Environment,
        groups: &[GroupId],
        now: Timestamp,
    ) -> Result<()> {
        let open = |group: &GroupId| environment.open(&engine_name(*group, 0));
        let mut last = Version::ABSENT;
        for group in groups {
            last = last.max(last_version(&*open(group)?)?);
        }

        let floor = version_floor(last, now);
        for group in groups {
            let engine = open(group)?;
            raise(&*engine, floor)?;
            engine.flush()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// January 2027.
    const NOW_MS: u64 = 1_800_000_000_000;

    fn floor(last: u64, now_ms: u64) -> u64 {
        version_floor(Version(last), Timestamp::from_millis(now_ms)).0
    }

    #[test]
    fn later_restore_starts_above_the_writes_of_an_earlier_one() {
        // Each backup is restored twice, one second apart. The next backup is taken from the
        // restored data.
        let (mut backup, mut now_ms) = (7, NOW_MS);
        for _ in 0..1_000 {
            let first = floor(backup, now_ms);
            let second = floor(backup, now_ms + 1_000);
            assert!(first >= backup && second >= first + 1_000_000, "{backup} {first} {second}");
            (backup, now_ms) = (second + 500, now_ms + 2_000);
        }
        assert!(backup < 2 * NOW_MS * 1_000, "floors must not accumulate: {backup}");
    }

    #[test]
    fn wrong_clock_gives_distinct_floors_above_the_backup() {
        let restored = NOW_MS * 1_000;
        for (last, now_ms) in [(7, 0), (7, 60_000), (7, u64::MAX), (restored, NOW_MS - 1)] {
            let floors: BTreeSet<_> = (0..20).map(|_| floor(last, now_ms)).collect();
            assert_eq!(floors.len(), 20, "{last} at {now_ms}");
            let allowed = last + GAP_MIN..1 << 53;
            assert!(floors.iter().all(|floor| allowed.contains(floor)), "{floors:?}");
        }
    }
}
