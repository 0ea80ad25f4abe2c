//! Tests that each alarm is raised after its condition has held long enough, and clears afterwards.

use kvstore_storage::util::fs::Space;
use kvstore_storage::util::time::Timestamp;

use super::*;
use crate::telemetry::Handles;

const SECOND: Duration = Duration::from_secs(1);

const DAY: Duration = Duration::from_hours(24);

/// A day of the year 2026.
const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

/// Returns the inputs of a healthy node, with every value known.
fn healthy() -> AlarmSignals {
    AlarmSignals {
        now: NOW,
        disk: Some(Space { total: 1_000 << 20, available: 500 << 20 }),
        disk_reserve: 100 << 20,
        disk_full_in: Some(40 * DAY),
        sync_p99: Some(Duration::from_millis(2)),
        backups: Some(ScheduledBackups {
            every: DAY,
            made: Some(Timestamp::from_millis(NOW.as_millis() - 1_000)),
            trouble: None,
        }),
        releases: vec!["0.4.0".to_owned()],
        certificates: vec![("tls.crt", NOW.saturating_add(90 * DAY))],
        clock_offsets: vec![("n2".to_owned(), -0.5)],
        handles: Some(Handles { open: 100.0, max: 1_000.0 }),
        skew: Some((2, "shard-3 has 200 MiB".to_owned())),
        ..AlarmSignals::default()
    }
}

/// Returns the inputs of a healthy node, modified by `change`.
fn healthy_except(change: impl FnOnce(&mut AlarmSignals)) -> AlarmSignals {
    let mut inputs = healthy();
    change(&mut inputs);
    inputs
}

fn names(raised: &[Alarm]) -> Vec<&'static str> {
    raised.iter().map(|alarm| alarm.name).collect()
}

/// Returns, for each alarm, its name, a fragment of its text, and inputs that raise it.
#[expect(clippy::too_many_lines, reason = "it is a table with a row for each alarm")]
fn alarm_cases() -> Vec<(&'static str, &'static str, AlarmSignals)> {
    let some = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let disk = |mebibytes: u64| Some(Space { total: 1_000 << 20, available: mebibytes << 20 });
    let ends = |at| vec![("tls.crt", at)];
    let backups = |change: fn(&mut ScheduledBackups)| {
        healthy_except(|inputs| change(inputs.backups.as_mut().expect("there is a schedule")))
    };
    let yesterday = Timestamp::from_millis(NOW.as_millis() - 86_400_000);
    vec![
        (
            "no_leader",
            "no leader for shard-3:",
            healthy_except(|it| it.leaderless = some(&["shard-3"])),
        ),
        (
            "at_risk",
            "of shard-0, shard-1, shard-2 and 2 more",
            healthy_except(|it| {
                it.at_risk = some(&["shard-0", "shard-1", "shard-2", "shard-3", "shard-4"]);
            }),
        ),
        ("degraded", "degraded: n2", healthy_except(|it| it.degraded = some(&["n2"]))),
        ("read_only", "read-only", healthy_except(|it| it.is_read_only = true)),
        ("disk_full", "100 MiB of disk space", healthy_except(|it| it.disk = disk(100))),
        (
            "disk_filling",
            "in 23 hours",
            healthy_except(|it| it.disk_full_in = Some(Duration::from_secs(86_399))),
        ),
        (
            "slow_disk",
            "is 101 ms",
            healthy_except(|it| it.sync_p99 = Some(Duration::from_millis(101))),
        ),
        ("behind", "shard-3 on n2", healthy_except(|it| it.behind = some(&["shard-3 on n2"]))),
        (
            "damaged",
            "a block (and 1 more)",
            healthy_except(|it| it.damaged = some(&["a block", "a log"])),
        ),
        (
            "diverged",
            "majority: shard-3 on n2",
            healthy_except(|it| it.diverged = some(&["shard-3 on n2"])),
        ),
        (
            "inconsistent",
            "of shard-3 differ",
            healthy_except(|it| it.inconsistent = some(&["shard-3"])),
        ),
        (
            "backup_failed",
            "no such bucket",
            backups(|it| it.trouble = Some("no such bucket".into())),
        ),
        ("backup_late", "no backup has completed", backups(|it| it.made = None)),
        (
            "mixed_versions",
            "an older release, 0.4.0",
            healthy_except(|it| it.releases = some(&["", "0.4.0"])),
        ),
        (
            "clocks_apart",
            "of n3 is 6 s behind",
            healthy_except(|it| it.clock_offsets = vec![("n2".into(), 0.1), ("n3".into(), -6.0)]),
        ),
        (
            "certificate_ended",
            "tls.crt has expired",
            healthy_except(|it| it.certificates = ends(yesterday)),
        ),
        (
            "certificate_ends",
            "tls.crt expires on 2026-",
            healthy_except(|it| it.certificates = ends(NOW.saturating_add(13 * DAY))),
        ),
        (
            "few_files",
            "801 of 1000",
            healthy_except(|it| it.handles = Some(Handles { open: 801.0, max: 1_000.0 })),
        ),
        ("no_secret", "other machines", healthy_except(|it| it.is_open = true)),
        (
            "shard_skew",
            "shard-3 has",
            healthy_except(|it| it.skew = Some((4, "shard-3 has 400 MiB".to_owned()))),
        ),
        (
            "many_leases",
            "80000 leases",
            healthy_except(|it| it.leases = Some((80_000, "shard-3 has 80000 leases".to_owned()))),
        ),
        (
            "feed_lagging",
            "limits: orders",
            healthy_except(|it| it.lagging_feeds = vec!["orders".to_owned()]),
        ),
        (
            "feed_stopped",
            "changes: orders",
            healthy_except(|it| it.stopped_feeds = vec!["orders".to_owned()]),
        ),
        (
            "restore_point_late",
            "no such bucket",
            healthy_except(|it| it.restore_points = Some("no such bucket".to_owned())),
        ),
        (
            "index_mismatch",
            "faulty indexes: by-status in shard-3",
            healthy_except(|it| it.faulty_indexes = some(&["by-status in shard-3"])),
        ),
        (
            "commits_stalled",
            "stopped in shard-3",
            healthy_except(|it| it.stalled_commits = some(&["shard-3"])),
        ),
        (
            "replica_stalled",
            "advancing: shard-3 on n2",
            healthy_except(|it| it.stalled_replicas = some(&["shard-3 on n2"])),
        ),
        ("bad_link", "link to n2 (slow)", healthy_except(|it| it.bad_links = some(&["n2 (slow)"]))),
        (
            "backup_target_shared",
            "a copy on n9",
            healthy_except(|it| it.other_history = Some("a copy on n9".to_owned())),
        ),
        (
            "other_cluster",
            "node n4",
            healthy_except(|it| it.other_cluster = Some("node n4".into())),
        ),
        ("unfit_issuer", "are rejected", healthy_except(|it| it.unfit_issuers = some(&["CN=a"]))),
        ("stale_crl", "list of CN=a", healthy_except(|it| it.stale_lists = some(&["CN=a"]))),
        (
            "security_reload_failed",
            "ca.crl",
            healthy_except(|it| it.security_reload_error = Some("ca.crl".into())),
        ),
        (
            "resharding_stalled",
            "stalled: no quorum",
            healthy_except(|it| it.resharding_stall = Some("no quorum".into())),
        ),
        ("quota_filling", "2 tenants have", healthy_except(|it| it.filling_tenants = 2)),
        ("quota_reached", "1 tenant has", healthy_except(|it| it.full_tenants = 1)),
        ("crl_mismatch", "missing", healthy_except(|it| it.mismatched_lists = some(&["missing"]))),
        ("weak_secret", "is text", healthy_except(|it| it.weak_secrets = some(&["is text"]))),
        ("secret_mismatch", "of n3", healthy_except(|it| it.secret_mismatches = some(&["n3"]))),
    ]
}

#[test]
fn each_alarm_is_raised_by_its_inputs_and_cleared() {
    let troubles = alarm_cases();
    let known: Vec<_> = DEFINITIONS.iter().map(|row| row.name).collect();
    assert_eq!(troubles.iter().map(|(name, ..)| *name).collect::<Vec<_>>(), known);
    for (row, (name, part, inputs)) in DEFINITIONS.iter().zip(troubles) {
        let (mut alarms, start) = (Alarms::default(), Instant::now());
        assert_eq!(names(&alarms.update(&healthy(), start)), [""; 0], "{name}");
        let first = alarms.update(&inputs, start);
        assert_eq!(first.is_empty(), !row.after.is_zero(), "{name}: it has to hold");
        let due = start + row.after;
        let raised = alarms.update(&inputs, due);
        assert_eq!(names(&raised), [name]);
        assert!(raised[0].text.contains(part), "{name}: {}", raised[0].text);
        assert_eq!(names(&alarms.update(&healthy(), due + SECOND)), [name], "it may come back");
        let over = alarms.update(&healthy(), due + CLEAR_AFTER);
        assert_eq!(names(&over), [""; 0], "{name} is over");
    }
}

#[test]
fn flapping_condition_raises_no_alarm() {
    let (mut alarms, start) = (Alarms::default(), Instant::now());
    let elects = healthy_except(|it| it.leaderless = vec!["shard-3".to_owned()]);
    for second in 0..100 {
        let inputs = if second % 9 == 8 { healthy() } else { elects.clone() };
        assert_eq!(names(&alarms.update(&inputs, start + SECOND * second)), [""; 0]);
    }
}

#[test]
fn alarm_thresholds_have_hysteresis() {
    let (mut alarms, start) = (Alarms::default(), Instant::now());
    let free = |mebibytes: u64| {
        healthy_except(|it| {
            it.disk = Some(Space { total: 1_000 << 20, available: mebibytes << 20 });
        })
    };
    let mut look =
        |mebibytes, second| names(&alarms.update(&free(mebibytes), start + SECOND * second));
    assert_eq!(look(105, 0), [""; 0]);
    look(99, 10);
    assert_eq!(look(99, 20), ["disk_full"]);
    assert_eq!(look(105, 40), ["disk_full"], "that is not enough");
    assert_eq!(look(120, 60), [""; 0]);
    assert_eq!(look(105, 80), [""; 0]);
}

#[test]
fn urgent_alarms_come_first_and_texts_are_short_lines() {
    let (mut alarms, start) = (Alarms::default(), Instant::now());
    let inputs = healthy_except(|it| {
        it.damaged = vec![format!("\u{1b}[31m\n{}", "x".repeat(1_000))];
        it.is_read_only = true;
    });
    let raised = alarms.update(&inputs, start);
    assert_eq!(names(&raised), ["read_only", "damaged"]);
    let text = &raised[1].text;
    assert!(text.len() == TEXT_CHARS_MAX && !text.contains(char::is_control), "{text:?}");
}
