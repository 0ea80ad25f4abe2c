//! Simulates a power loss at every step, and again at every step of the following recovery. Records
//! acknowledged as durable must survive, the survivors must be a prefix, and recovery must be
//! idempotent.

use super::workload::{Acknowledgements, run};
use super::*;

const STEPS: u32 = 60;
const WORKLOADS: u64 = 12;
const SURVIVALS: u64 = 6;

fn crashed_at(workload: u64, step: Option<u64>) -> (SimFileSystem, Acknowledgements) {
    let fs = SimFileSystem::new(workload);
    if let Some(step) = step {
        fs.crash_at(step);
    }
    let mut acks = Acknowledgements::default();
    if let Ok(opened) = open(&fs, workload) {
        run(&opened.wal, workload, STEPS, &mut acks);
    }
    (fs, acks)
}

fn steps_of(workload: u64) -> u64 {
    crashed_at(workload, None).0.steps()
}

#[test]
fn crash_at_any_step_keeps_acknowledged_records() {
    let (mut segments, mut lost) = (0, 0);
    for workload in 0..WORKLOADS {
        for step in 0..=steps_of(workload) {
            let (fs, acks) = crashed_at(workload, Some(step));
            let killed = reopen(&fs.restart_killed());
            let context = || format!("workload {workload}, step {step}\n{}", fs.log_text());
            acks.check(&killed.seen, acks.written).unwrap_or_else(|e| panic!("{e}: {}", context()));
            for survival in 0..SURVIVALS {
                let after = fs.restart(survival);
                let opened = open(&after, survival)
                    .unwrap_or_else(|e| panic!("{e}: survival {survival}, {}", context()));
                acks.check(&opened.seen, acks.synced)
                    .unwrap_or_else(|e| panic!("{e}: survival {survival}, {}", context()));
                segments = segments.max(opened.recovery.segments);
                lost += usize::from(opened.recovery.torn.is_some());
                check_log_is_usable(&after, opened, &acks);
            }
        }
    }
    assert!(segments > 2 && lost > 100, "the workloads show nothing: {segments}, {lost}");
}

/// Checks that the recovered log reuses no position, and that a new record survives along with the
/// old records.
fn check_log_is_usable(fs: &SimFileSystem, opened: Opened, acks: &Acknowledgements) {
    let Opened { wal, mut seen, .. } = opened;
    let position = append(&wal, ONE, b"after the crash");
    let used = acks.records.last().map_or(Position::BEGINNING, |record| record.position);
    assert!(position > used, "{position} was used before {used}");
    wal.commit(position, Level::Sync).expect("synced");
    let body = b"after the crash".to_vec();
    seen.push(Seen { position, owner: ONE, kind: Kind::FIRST, body });
    drop(wal);
    assert_eq!(reopen(&fs.restart(1)).seen, seen);
}

#[test]
#[ignore = "long"]
fn crash_while_opening_loses_nothing_for_the_next_opening() {
    for workload in 0..WORKLOADS / 2 {
        // Crashing at every third workload step is enough here, because each crash is combined with
        // about twenty crash points during recovery.
        for step in (0..=steps_of(workload)).step_by(3) {
            let (fs, acks) = crashed_at(workload, Some(step));
            for survival in 0..2 {
                second_crash(&fs, &acks, survival, &format!("workload {workload}, step {step}"));
            }
        }
    }
}

fn second_crash(fs: &SimFileSystem, acks: &Acknowledgements, survival: u64, context: &str) {
    let whole = fs.restart(survival);
    let expected = reopen(&whole).seen;
    for step in 0..whole.steps() {
        let second = fs.restart(survival);
        second.crash_at(step);
        if let Ok(opened) = open(&second, 77) {
            assert_eq!(opened.seen, expected);
        }
        assert!(second.crashed(), "the crash never came");
        for survival in 0..3 {
            let after = second.restart(survival);
            let opened = open(&after, 78).unwrap_or_else(|error| {
                panic!("{error}: {context}, opening cut at {step}\n{}", second.log_text())
            });
            assert_eq!(opened.seen, expected, "{context}, opening cut at {step}");
            check_log_is_usable(&after, opened, acks);
        }
    }
}

#[test]
#[ignore = "long"]
fn crash_tests_pass_with_encryption() {
    encrypted(crash_at_any_step_keeps_acknowledged_records);
    encrypted(crash_while_opening_loses_nothing_for_the_next_opening);
}
