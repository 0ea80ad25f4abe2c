//! Tests the group commit protocol under many thread interleavings, using shuttle. No thread may
//! block forever, and acknowledged records must survive a crash at any point. A failure prints its
//! schedule, which `shuttle::replay` can reproduce.

use std::sync::Mutex;

use super::sync::set_model;
use super::*;
use crate::util::fs::sim::{Effect, Fault, Operation};

const ORDERS: usize = 300;

/// Runs `scenario` under many schedules: half random, and half with few context switches (PCT).
fn explore(scenario: fn()) {
    set_model(true);
    shuttle::check_random(scenario, ORDERS);
    shuttle::check_pct(scenario, ORDERS, 3);
    set_model(false);
}

type Acknowledged = Arc<Mutex<Vec<Position>>>;

fn commit(
    wal: &Arc<Wal>,
    acked: &Acknowledged,
    owner: Owner,
    levels: &'static [Level],
) -> shuttle::thread::JoinHandle<()> {
    let (wal, acked) = (Arc::clone(wal), Arc::clone(acked));
    shuttle::thread::spawn(move || {
        for &level in levels {
            let Ok(position) = wal.append(owner, Kind::FIRST, &[&[1; 300]]) else { return };
            if wal.commit(position, level).is_err() {
                return;
            }
            assert!(wal.reached(level) > position);
            if level == Level::Sync {
                acked.lock().expect("not poisoned").push(position);
            }
        }
    })
}

fn check(fs: &SimFileSystem, acked: &Acknowledged) {
    let acked = acked.lock().expect("not poisoned");
    for survival in 0..3 {
        let seen = reopen(&fs.restart(survival)).seen;
        for position in &*acked {
            assert!(seen.iter().any(|seen| seen.position == *position), "{position} is lost");
        }
    }
}

#[test]
fn commits_of_both_levels_return_and_keep_their_promise() {
    explore(|| {
        let fs = SimFileSystem::new(1);
        let (wal, acked) = (Arc::new(reopen(&fs).wal), Acknowledged::default());
        let threads = [
            commit(&wal, &acked, Owner(1), &[Level::Sync, Level::Sync]),
            commit(&wal, &acked, Owner(2), &[Level::Buffered, Level::Sync]),
            commit(&wal, &acked, Owner(3), &[Level::Sync, Level::Buffered]),
            commit(&wal, &acked, Owner(4), &[Level::Sync]),
        ];
        for thread in threads {
            thread.join().expect("no panic");
        }
        assert_eq!(acked.lock().expect("not poisoned").len(), 5);
        drop(wal);
        check(&fs, &acked);
    });
}

#[test]
fn commits_hold_while_segments_change_and_are_removed() {
    explore(|| segments_change(1000));
    // With seed 3, the test options (`small`) let the segment size increase as the log grows.
    explore(|| segments_change(3));
}

fn segments_change(salt_seed: u64) {
    let fs = SimFileSystem::new(1);
    let wal = Arc::new(open(&fs, salt_seed).expect("opened").wal);
    let acked = Acknowledged::default();
    let keeper = {
        let wal = Arc::clone(&wal);
        shuttle::thread::spawn(move || {
            for _ in 0..3 {
                wal.maintain().expect("maintained");
                wal.release_all(TWO);
            }
        })
    };
    let threads = [
        commit(&wal, &acked, ONE, &[Level::Sync, Level::Buffered, Level::Sync]),
        commit(&wal, &Acknowledged::default(), TWO, &[Level::Sync, Level::Sync, Level::Sync]),
        keeper,
    ];
    for thread in threads {
        thread.join().expect("no panic");
    }
    drop(wal);
    check(&fs, &acked);
}

#[test]
fn power_loss_at_any_moment_keeps_acknowledged_records() {
    explore(|| {
        let fs = SimFileSystem::new(1);
        let (wal, acked) = (Arc::new(reopen(&fs).wal), Acknowledged::default());
        let power = {
            let fs = fs.clone();
            shuttle::thread::spawn(move || fs.crash_now())
        };
        let threads = [
            commit(&wal, &acked, Owner(1), &[Level::Sync, Level::Sync]),
            commit(&wal, &acked, Owner(2), &[Level::Buffered, Level::Sync]),
            commit(&wal, &acked, Owner(3), &[Level::Sync, Level::Sync]),
            power,
        ];
        for thread in threads {
            thread.join().expect("no panic");
        }
        drop(wal);
        check(&fs, &acked);
    });
}

#[test]
fn failed_sync_fails_all_commits_and_is_not_repeated() {
    explore(|| {
        let fs = SimFileSystem::new(1);
        let (wal, acked) = (Arc::new(reopen(&fs).wal), Acknowledged::default());
        fs.inject(Fault::after(Operation::Sync, "01.wal", 1, Effect::Io));
        let threads = [
            commit(&wal, &acked, Owner(1), &[Level::Sync, Level::Sync]),
            commit(&wal, &acked, Owner(2), &[Level::Sync, Level::Sync]),
            commit(&wal, &acked, Owner(3), &[Level::Sync]),
        ];
        for thread in threads {
            thread.join().expect("no panic");
        }
        // A segment that is being preallocated may still be synced after the failure. That is
        // harmless, because such a sync acknowledges no records.
        let log = fs.log();
        let mut syncs = log.iter().filter(|entry| entry.operation == Operation::Sync);
        if let Some(failed) = syncs.find(|entry| entry.fault.is_some()) {
            assert!(!syncs.any(|entry| entry.path == failed.path), "{}", fs.log_text());
        }
        drop(wal);
        check(&fs, &acked);
    });
}

#[test]
fn callbacks_all_run_in_order_beside_commits() {
    explore(|| {
        let fs = SimFileSystem::new(1);
        let (wal, acked) = (Arc::new(reopen(&fs).wal), Acknowledged::default());
        let called: Acknowledged = Acknowledged::default();
        let driver = {
            let wal = Arc::clone(&wal);
            shuttle::thread::spawn(move || wal.shared.run_callbacks())
        };
        let appender = {
            let (wal, called) = (Arc::clone(&wal), Arc::clone(&called));
            shuttle::thread::spawn(move || {
                for _ in 0..3 {
                    let position = append(&wal, ONE, b"entry");
                    let (called, log) = (Arc::clone(&called), Arc::clone(&wal));
                    let callback = move |outcome: Result<()>| {
                        outcome.expect("synced");
                        assert!(log.reached(Level::Sync) > position);
                        called.lock().expect("not poisoned").push(position);
                    };
                    wal.on_level(position, Level::Sync, callback).expect("registered");
                }
            })
        };
        let committer = commit(&wal, &acked, TWO, &[Level::Sync, Level::Sync]);
        appender.join().expect("no panic");
        committer.join().expect("no panic");
        while called.lock().expect("not poisoned").len() < 3 {
            shuttle::thread::yield_now();
        }
        wal.shared.stop();
        driver.join().expect("no panic");
        let called = called.lock().expect("not poisoned");
        assert!(called.is_sorted(), "{called:?}");
    });
}
