//! Distinguishes a group that stays leaderless from short elections in one group after another, as
//! during a drain. The `no_leader` alarm has a single timer, which would add those elections up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A group that has been leaderless for this long is always reported.
const OUTAGE: Duration = Duration::from_secs(10);

/// Filters the input of the `no_leader` alarm.
#[derive(Default)]
pub(super) struct LeaderlessGroups {
    since: BTreeMap<String, Instant>,
    reported: BTreeSet<String>,
}

impl LeaderlessGroups {
    /// Removes from `groups` those that lost their leader recently, after the alarm's timer had
    /// started. The timer therefore restarts once the groups that started it have leaders.
    pub(super) fn retain_persistent(&mut self, groups: &mut Vec<String>, now: Instant) {
        let since = |group: &String| (group.clone(), self.since.get(group).copied().unwrap_or(now));
        self.since = groups.iter().map(since).collect();

        if !self.reported.is_empty() {
            groups.retain(|group| {
                self.reported.contains(group) || now.duration_since(self.since[group]) >= OUTAGE
            });
        }
        self.reported = groups.iter().cloned().collect();
    }
}

#[cfg(test)]
mod tests {
    use kvstore_core::telemetry::Alarms;
    use kvstore_core::telemetry::alarms::AlarmSignals;

    use super::*;

    /// Returns the second in which the alarm is first raised, given each second's leaderless groups.
    fn raised_at(leaderless: impl Fn(u64) -> [u64; 2]) -> Option<u64> {
        let mut filter = LeaderlessGroups::default();
        let mut alarms = Alarms::default();
        let start = Instant::now();

        (0..60).find(|&second| {
            let now = start + Duration::from_secs(second);
            let mut leaderless = leaderless(second).map(|group| group.to_string()).to_vec();
            filter.retain_persistent(&mut leaderless, now);
            !alarms.update(&AlarmSignals { leaderless, ..AlarmSignals::default() }, now).is_empty()
        })
    }

    #[test]
    fn only_a_lasting_outage_of_one_group_raises_the_alarm() {
        assert_eq!(raised_at(|second| [second, second + 1]), None);
        assert_eq!(raised_at(|second| [second, 99]), Some(10));
    }
}
