//! Tests the fencing of checkpoints, and when a target keeps its rows for a later attempt.

use kvstore_core::cluster::{IndexCatalog, IndexDefinition};
use kvstore_core::command::IndexCommand;

use super::super::leases::rows::lease_of;
use super::super::resumption::{DROPPED_LEASES_MAX, read_checkpoint};
use super::quotas::keep_history;
use super::*;

const RESUME: Reshard = Reshard::Resume { attempt: 2, copy: 1 };

/// Returns a target of the resumable copy 1, which has received the key `a` with a TTL of 1 s.
fn target() -> Shard {
    let source = Shard::new();
    let ttl = TtlSeconds::new(1);
    source.apply(Change::Put { key: key("a"), value: value(), ttl, if_version: None });

    let shard = Shard::receiving();
    assert!(shard.reshard(Reshard::ContinueLog { attempt: 1 }));
    assert!(shard.split(Split::AlignClock { attempt: 1, elapsed_ms: 0 }));
    assert!(shard.reshard(Reshard::Resume { attempt: 1, copy: 1 }));
    assert!(shard.receive(0, 0, source.merged_rows(0, 2)));
    shard
}

#[test]
fn late_checkpoints_are_ignored() {
    let shard = Shard::new();
    let store = |attempt, sequence, state: &'static str| {
        shard.reshard(Reshard::Checkpoint { attempt, sequence, state: state.into() })
    };
    assert!(shard.split(Split::Begin { attempt: 3 }));

    assert!(store(1, 9, "first") && store(2, 2, "latest") && store(2, 1, "overtaken"));
    assert!(!store(1, 10, "fenced") && !store(4, 1, "not begun"));
    assert_eq!(read_checkpoint(&*shard.engine).expect("reads"), Some("latest".into()));
}

#[test]
fn resumed_target_keeps_its_rows_and_fences_the_earlier_attempt() {
    let shard = target();
    assert!(shard.reshard(RESUME) && shard.reshard(RESUME));
    assert!(!shard.receive(0, 1, Vec::new()));
    assert!(!shard.split(Split::Serve { attempt: 1, last_version: Version(1) }));
    assert!(shard.version(&key("a")).is_some());

    let row = Bytes::copy_from_slice(&record::document_key(b"a"));
    let rows = vec![CopiedRow { key: row, value: None, lives_ms: None }];
    assert!(shard.reshard(Reshard::Rows { attempt: 2, source: 0, number: 0, rows }));
    assert_eq!(shard.version(&key("a")), None);
}

#[test]
fn only_an_empty_target_skips_the_backfill_of_a_new_index() {
    let is_ready_at_once = |shard: &Shard| {
        let definition = IndexDefinition::new("n", "", &["/n".to_owned()], None).expect("valid");
        let catalog = IndexCatalog { generation: 1, indexes: [(1, Arc::new(definition))].into() };
        shard.apply_with(EntryRules::Version8, &[IndexCommand::SetCatalog(catalog).into()]);
        shard.head().indexes().expect("a catalog").indexes[0].is_ready()
    };

    let resumed = target();
    assert!(resumed.reshard(RESUME));
    assert!(!is_ready_at_once(&resumed), "the key `a` has no entry yet");

    let emptied = target();
    assert!(emptied.split(Split::Receive { attempt: 2 }));
    assert!(emptied.split(Split::AlignClock { attempt: 2, elapsed_ms: 0 }));
    assert!(emptied.reshard(Reshard::Resume { attempt: 2, copy: 2 }));
    assert!(is_ready_at_once(&emptied));
}

#[test]
fn resumed_target_backfills_the_expiries_for_a_new_history_policy() {
    let shard = Shard::receiving();
    assert!(shard.split(Split::AlignClock { attempt: 1, elapsed_ms: 0 }));
    assert!(shard.reshard(Reshard::Resume { attempt: 1, copy: 1 }) && shard.reshard(RESUME));

    shard.apply_with(EntryRules::Version8, &[keep_history()]);
    assert!(!shard.head().history.expect("a change log").is_whole);
}

#[test]
fn emptied_target_does_not_resume() {
    let shard = target();
    assert!(!shard.reshard(Reshard::Resume { attempt: 3, copy: 2 }));
    assert!(shard.split(Split::Receive { attempt: 2 }));
    assert!(!shard.reshard(Reshard::Resume { attempt: 3, copy: 1 }));
}

#[test]
fn opened_target_resumes_unless_it_has_expired_a_key() {
    for (seconds, resumes) in [(0, true), (2, false)] {
        let shard = target();
        shard.serve(Version(1));

        let stamp = NOW.saturating_add(Duration::from_secs(seconds));
        let tick = [Command::from(Change::Tick)];
        let effect =
            apply_entry(&*shard.engine, &shard.head(), stamp, EntryRules::Version5, tick.iter());
        shard.engine.write(&effect.expect("applies").batch, Durability::None).expect("writes");

        assert_eq!(shard.reshard(RESUME), resumes);
        assert_eq!(shard.head().copy_origin(), resumes.then_some(NOW));
    }
}

#[test]
fn leases_are_dropped_in_bounded_steps_and_only_before_the_first_row() {
    let shard = target();
    let last = DROPPED_LEASES_MAX as u64 + 1;
    let id = |number| LeaseId::new(number).expect("not 0");
    let lease = |number| copied_leases::restored(id(number), TtlSeconds::MAX, String::new(), 9);
    let has = |number| lease_of(&*shard.engine, id(number)).expect("reads").is_some();
    let drop_leases = || shard.reshard(Reshard::DropLeases { attempt: 2 });
    assert!(shard.receive(0, 1, (1..=last).map(lease).collect()));
    assert!(shard.reshard(RESUME));

    assert!(!drop_leases() && !has(1) && has(last));
    assert!(drop_leases() && !has(last));

    assert!(shard.reshard(Reshard::Rows {
        attempt: 2,
        source: 0,
        number: 0,
        rows: vec![lease(1)]
    }));
    assert!(!drop_leases() && has(1));
}
