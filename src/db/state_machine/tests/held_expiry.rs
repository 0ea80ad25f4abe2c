//! Tests that each expiry enters exactly one change log during a resharding.

use kvstore_core::command::ChangeLogUpdate;
use kvstore_storage::engine::Operation;
use proptest::prelude::*;

use super::*;
use crate::injected_bugs::{self, Bug};

/// These keys have TTLs of 1 to 5 seconds.
const KEYS: [&str; 5] = ["1", "2", "3", "4", "5"];

impl Shard {
    /// Applies one entry `ms` after [`NOW`], and returns the deletions that a copier forwards.
    fn apply_after(&self, ms: u64, changes: Vec<Change>) -> Vec<CopiedRow> {
        let stamp = NOW.saturating_add(Duration::from_millis(ms));
        let commands: Vec<_> = changes.into_iter().map(Command::from).collect();
        let effect =
            apply_entry(&*self.engine, &self.head(), stamp, EntryRules::Version5, commands.iter());
        let effect = effect.expect("applies");
        self.engine.write(&effect.batch, Durability::None).expect("writes");
        assert!(!effect.outcomes.contains(&Outcome::Split { done: false }));
        assert!(injected_bugs::is_any() || self.head() == effect.head, "a restart changes nothing");

        let mut expired = Vec::new();
        for operation in effect.batch.operations() {
            if let Operation::Put { key, value, .. } = operation {
                expired.extend(expired_rows(key, value).map(|key| Bytes::copy_from_slice(&key)));
            }
        }
        expired.into_iter().map(|key| CopiedRow { key, value: None, lives_ms: None }).collect()
    }

    fn log_end(&self) -> u64 {
        self.head().history.expect("a change log").next
    }

    fn logged_keys(&self, from: u64) -> Vec<String> {
        let rows =
            read_changes(&*self.engine, from, usize::MAX).expect("reads").expect("retained").rows;
        assert!(!rows.iter().any(|row| is_resync_marker(row)));
        let events = rows.iter().flat_map(|row| decode_events(row).expect("valid"));
        events.map(|event| event.key.into_string()).collect()
    }
}

fn source() -> Shard {
    let source = Shard::new();
    source.apply(Change::History(ChangeLogUpdate { is_whole: true, ..ChangeLogUpdate::default() }));
    for (name, seconds) in KEYS.into_iter().zip(1..) {
        let ttl = TtlSeconds::new(seconds);
        source.apply(Change::Put { key: key(name), value: value(), ttl, if_version: None });
    }

    assert!(source.split(Split::Begin { attempt: 1 }));
    assert!(source.reshard(Reshard::ContinueLog { attempt: 1 }));
    source
}

/// Copies [`KEYS`], and returns the keys of the events in both change logs. The times are those of
/// the rows' arrival, of Close, of the final alignment and of Serve.
fn expiries_across_a_switch(
    [arrival, close, aligned, serve]: [u64; 4],
    is_one_entry: bool,
) -> Vec<String> {
    let rows = |number, rows| Change::Split(Split::Rows { attempt: 1, number, rows });
    let align = |elapsed_ms| Change::Split(Split::AlignClock { attempt: 1, elapsed_ms });

    let source = source();
    let target = Shard::receiving();
    assert!(target.reshard(Reshard::ContinueLog { attempt: 1 }));
    target.apply(align(0));
    let starts = [source.log_end(), target.log_end()];

    let copied = source.merged_rows(0, 1);
    let deletions = source.apply_after(close, vec![Change::Split(Split::Close { attempt: 1 })]);
    let steps = vec![
        rows(0, copied),
        align(0),
        rows(1, deletions),
        align(aligned),
        Change::Split(Split::Serve { attempt: 1, last_version: Version(9) }),
    ];
    if is_one_entry {
        target.apply_after(serve, steps);
    } else {
        for (step, ms) in steps.into_iter().zip([arrival, serve, serve, serve, serve]) {
            assert_eq!(target.log_end(), starts[1], "a receiving target logs nothing");
            target.apply_after(ms, vec![step]);
        }
    }

    for shard in [&source, &target] {
        shard.apply_after(9_000, vec![Change::Tick]);
    }
    [source.logged_keys(starts[0]), target.logged_keys(starts[1])].concat()
}

proptest! {
    #[test]
    fn each_key_expires_once_whatever_the_clocks(halves in [0..12_u64, 0..12, 0..12, 0..12], is_one_entry: bool) {
        prop_assert_eq!(expiries_across_a_switch(halves.map(|it| it * 500), is_one_entry), KEYS);
    }
}

#[test]
fn lost_and_repeated_expiries_are_found() {
    let run = |bug| {
        injected_bugs::with(bug, || expiries_across_a_switch([0, 1_500, 2_500, 3_500], false))
    };
    assert_eq!(run(Bug::ExpiryInClosedSource).concat(), "123452345");
    assert_eq!(run(Bug::ExpiryInReceivingTarget).concat(), "1345");
    assert_eq!(run(Bug::UnforwardedExpiry).concat(), "112345");
}

#[test]
fn reopened_source_expires_the_keys_that_are_due() {
    let source = source();
    let start = source.log_end();
    assert!(source.split(Split::Close { attempt: 1 }));

    source.apply_after(2_000, vec![Change::Split(Split::Begin { attempt: 2 })]);
    assert_eq!(source.logged_keys(start), ["1", "2"]);
}

#[test]
fn restore_of_a_continuous_shard_writes_its_resync_markers() {
    let shard = source();
    let start = shard.log_end();
    assert!(shard.split(Split::Receive { attempt: 2 }));
    assert!(!shard.head().holds_expiry());

    assert!(shard.split(Split::Serve { attempt: 2, last_version: Version(9) }));
    assert_eq!(shard.log_end(), start + 2);
}
