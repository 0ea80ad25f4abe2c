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
//!
//! etcd mode has a lower floor, because lua-cjson prints only 14 digits of a number. Its **revision
//! floor** advances by 50,000 per second since 2024, which is then also the assumed average rate.
//! The floor is chosen by one node and replicated as a number, so it needs no cluster version.

use std::ops::Range;

use kvstore_core::error::Result;
use kvstore_core::types::Version;
use kvstore_storage::engine::{Durability, Environment, StorageEngine, WriteBatch};
use kvstore_storage::util::time::Timestamp;

use super::{ReplicaState, engine_name};
use crate::injected_bugs::{self, Bug};
use crate::raft::types::{GroupId, random_id};
use crate::state_machine::etcd::raise_revision;
use crate::state_machine::{ChangeLogBounds, last_version, record};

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

/// The first revision that has more than 14 digits.
const SHORT_REVISIONS_END: u64 = 100_000_000_000_000;

/// The time at which the revision floor is 0: the start of 2024, in milliseconds since 1970.
const REVISION_EPOCH_MS: u64 = 1_704_067_200_000;

/// The rate at which the revision floor advances. Lowering it would reuse revisions.
const REVISIONS_PER_MS: u64 = 50;

/// The revision floors of plausible clocks, from August 2024 to January 2081. They exceed the
/// revisions of a store that was never restored, and leave 10^13 revisions for writes.
const PLAUSIBLE_REVISIONS: Range<u64> = 1_000_000_000_000..90_000_000_000_000;

/// Like [`version_floor`], for etcd mode. The floor has at most 14 digits, unless `last` has more or
/// is about to, because revisions never decrease.
pub fn revision_floor(last: Version, now: Timestamp) -> Version {
    let remaining = SHORT_REVISIONS_END.saturating_sub(last.0);
    if remaining < GAP_MIN {
        tracing::warn!(
            restored_revision = last.0,
            "new revisions will have more than 14 digits, because they must exceed the restored ones; Lua clients cannot compare such revisions, and docs/backups.md explains how to renumber the keys"
        );
        return version_floor(last, now);
    }

    let elapsed_ms = now.as_millis().saturating_sub(REVISION_EPOCH_MS);
    let by_clock = elapsed_ms.saturating_mul(REVISIONS_PER_MS);
    if PLAUSIBLE_REVISIONS.contains(&by_clock) && by_clock >= last.0 {
        return Version(by_clock);
    }

    // Such gaps accumulate over restores, so each takes only a fraction of the remaining revisions.
    let floor = Version(last.0 + remaining / 128 + random_below(remaining / 16));
    tracing::warn!(
        clock_millis = now.as_millis(),
        restored_revision = last.0,
        revision_floor = floor.0,
        "the wall clock is implausible or behind the restored revisions, so new revisions start at a random offset; check the clock of this machine"
    );
    floor
}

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

    let floor = Version(last.0.saturating_add(GAP_MIN + random_below(GAP_SPREAD)));
    tracing::warn!(
        clock_micros = micros,
        restored_version = last.0,
        version_floor = floor.0,
        "the wall clock is implausible or behind the restored key versions (read as microseconds since 1970), so new key versions start at a random offset; check the clock of this machine"
    );
    floor
}

fn random_below(end: u64) -> u64 {
    u64::from_str_radix(&random_id()[..16], 16).expect("the id is hexadecimal") % end
}

/// Returns the floor for the data of `engine`.
pub(super) fn floor_of(engine: &dyn StorageEngine, now: Timestamp) -> Result<Version> {
    let floor = if is_etcd(engine)? { revision_floor } else { version_floor };
    Ok(floor(last_version(engine)?, now))
}

fn is_etcd(engine: &dyn StorageEngine) -> Result<bool> {
    Ok(ChangeLogBounds::read(engine)?.is_some_and(|bounds| bounds.is_etcd()))
}

/// Raises the key version counter of `engine` to `floor`. The caller must flush the engine.
pub(super) fn raise(engine: &dyn StorageEngine, floor: Version) -> Result<()> {
    if is_etcd(engine)? {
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
        let mut newest = None;
        for group in groups {
            newest = newest.max(Some((last_version(&*open(group)?)?, group)));
        }
        let Some((_, newest)) = newest else { return Ok(()) };

        let floor = floor_of(&*open(newest)?, now)?;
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

    fn revision(last: u64, now_ms: u64) -> u64 {
        revision_floor(Version(last), Timestamp::from_millis(now_ms)).0
    }

    #[test]
    fn revisions_stay_short_and_unique_over_fifty_years_of_restores() {
        assert_eq!(revision(7, NOW_MS), 4_796_640_000_000, "all releases must agree");

        let mut backup = 7;
        for day in 0..50 * 365 {
            let now_ms = NOW_MS + day * 86_400_000;
            let first = revision(backup, now_ms);
            let second = revision(backup, now_ms + 1_000);
            assert!(first >= backup && second == first + 50_000, "{backup} {first} {second}");
            backup = second + 49_000 * 86_400;
        }
        assert!(backup < SHORT_REVISIONS_END);
    }

    #[test]
    fn revisions_stay_short_over_sixty_restores_with_a_wrong_clock() {
        for now_ms in [0, REVISION_EPOCH_MS, NOW_MS - 1, 2 * NOW_MS, u64::MAX] {
            let mut last = revision(7, NOW_MS);
            for _ in 0..60 {
                let next = revision(last, now_ms);
                assert_ne!(next, revision(last, now_ms));
                assert!((last + (1 << 33)..SHORT_REVISIONS_END).contains(&next), "{last} {next}");
                last = next;
            }
        }
    }

    #[test]
    fn long_revisions_keep_the_floor_of_ordinary_clusters() {
        for last in [SHORT_REVISIONS_END - 1, SHORT_REVISIONS_END, floor(7, NOW_MS - 1)] {
            assert_eq!(revision(last, NOW_MS), floor(last, NOW_MS));
            assert!(revision(last, 0) >= last + GAP_MIN);
        }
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
