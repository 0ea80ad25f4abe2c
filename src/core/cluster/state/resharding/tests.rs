//! Tests of the resharding transitions.

use proptest::prelude::*;

use super::super::tests::{SHARDS, advance_changes, all, founded, newcomer};
use super::*;
use crate::cluster::CheckOutcome;
use crate::cluster::features::NEWEST;
use crate::types::ShardId;

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const RULE: Option<KeyGroups> = Some(KeyGroups { delimiter: '/', segments: 2 });
const DEFAULTS: SplitPreference = SplitPreference { manual: false, key_groups: None };

fn unsplit() -> ClusterState {
    ClusterState::found_whole(NODES.map(newcomer).into(), SHARDS, Settings::default())
}

fn request(
    state: &mut ClusterState,
    shards: u32,
    key_groups: Option<KeyGroups>,
) -> Result<ShardLayout, String> {
    let reached = all(state);
    let request = SplitRequest { shards: Some(shards), key_groups };
    state.split_on_request(request, DEFAULTS, &reached).map_err(|error| error.0)
}

fn begin(state: &mut ClusterState, shards: u32) {
    request(state, shards, None).expect("a valid request");
}

fn switch(state: &mut ClusterState) {
    let number = state.claim_attempt(&"n1".into(), 0).expect("a resharding runs");
    state.end_split(number).expect("the latest attempt");
}

fn finish_moves(state: &mut ClusterState) {
    let reached = all(state);
    advance_changes(state);
    while state.plan_moves(&reached, &BTreeSet::new()) {
        advance_changes(state);
    }
}

#[test]
fn only_a_first_split_within_the_configured_count_has_generation_0() {
    let mut state = unsplit();
    for (shards, first, format) in [(4, 0, 3), (12, 10_000, 5), (8, 20_000, 5), (1, 30_000, 5)] {
        begin(&mut state, shards);
        switch(&mut state);
        assert!(state.numbered().map(|(id, _)| id.0).eq(first..first + shards));
        assert_eq!((state.format, state.nodes_at_resharding()), (format, Some(4)));
        assert_eq!(state.custom_layout(), Some(ShardLayout::ungrouped(shards)));
    }

    let single = ClusterState::found(NODES.map(newcomer).into(), 1, Settings::default());
    for mut state in [unsplit(), single] {
        begin(&mut state, 1);
        assert!(!state.is_splitting());
        begin(&mut state, SHARDS + 1);
        assert_eq!(state.next_groups().map(ShardGroups::generation), Some(1));
    }
}

#[test]
fn stored_state_of_format_5_is_readable() {
    let text = include_str!("format-5.json").replace('\n', "");
    let state = ClusterState::from_json(text.as_bytes()).expect("a state");

    assert!(state.numbered().map(|(id, _)| id.0).eq([10_000, 10_001, 30_000]));
    assert_eq!(state.copy_attempt(), Some((6, &"n1".into())));
    assert_eq!(state.switch_number(), 7);
    assert!(state.is_of_cancelled_split(ShardId(20_000), 12));
    assert_eq!(String::from_utf8(state.to_json()), Ok(text));
}

#[test]
fn split_of_an_older_cluster_continues_after_the_migration() {
    let mut state = unsplit();
    begin(&mut state, SHARDS);
    let stopped = state.claim_split().expect("the split has begun");
    // Cluster versions below 5 stored no resharding record.
    let mut state = ClusterState { version: 4, resharding: Resharding::default(), ..state };

    state.migrate();
    let number = state.claim_attempt(&"n2".into(), 0).expect("the split runs");
    state.end_split(stopped).expect_err("the attempt was fenced off");
    state.end_split(number).expect("the latest attempt");
    assert_eq!(state.switch_number(), number);
    assert_eq!(ClusterState::from_json(&state.to_json()).as_ref(), Ok(&state));

    assert_eq!(state.upgrade(), Ok(NEWEST));
    begin(&mut state, 1);
    assert_eq!(state.claim_attempt(&"n1".into(), (1 << 32) + 7), Ok(2 << 32));
}

#[test]
fn key_groups_change_only_with_one_source() {
    let mut state = founded(&NODES);
    assert!(request(&mut state, 4, RULE).is_err_and(|it| it.contains("--shards 1")));

    begin(&mut state, 1);
    assert!(request(&mut state, 4, RULE).is_err_and(|it| it.contains("in progress")));
    switch(&mut state);
    request(&mut state, 4, RULE).expect("one source");
    assert_eq!(state.key_groups(), None);
    switch(&mut state);

    for shards in [1, 2] {
        begin(&mut state, shards);
        switch(&mut state);
        assert_eq!(state.key_groups(), RULE);
    }
}

#[test]
fn etcd_mode_never_reshards() {
    let mut state = ClusterState::found_etcd(NODES.map(newcomer).into(), 8, Settings::default());
    let reached = all(&state);
    state.begin_resharding(ShardLayout::ungrouped(9), &reached).expect_err("etcd mode");
}

#[test]
fn repairs_continue_while_rebalancing_waits() {
    let mut state = founded(&NODES);
    begin(&mut state, 6);
    state.admit(newcomer("n5")).expect("a new node");
    assert!(!state.plan_moves(&all(&state), &BTreeSet::new()));

    state.give_up(&"n2".into()).expect("enough nodes remain");
    finish_moves(&mut state);
    assert!(state.has_gone(&"n2".into()));

    let target = ShardId(10_000);
    let (replica, _) = state.shard(target).and_then(|it| it.replicas().next()).expect("a replica");
    state.renew_replica(target, replica).expect("a quorum remains");
    finish_moves(&mut state);
    assert!(state.numbered().all(|(_, shard)| shard.intact_voters().count() == 3));
}

#[test]
fn switch_drops_the_checks_of_retired_groups() {
    let mut state = founded(&NODES);
    state.finish_check(0, 1, &CheckOutcome::Passed { index: 1 });
    begin(&mut state, 2);
    switch(&mut state);

    state.finish_check(1, 1, &CheckOutcome::Incomplete);
    assert!(state.checks.is_empty());
}

#[test]
fn operators_can_stop_later_automatic_reshardings() {
    let mut state = founded(&NODES);
    state.postpone_split(60).expect("version 5");
    begin(&mut state, 2);
    assert_eq!(state.cancel_split("why"), Ok(true));
    assert_eq!(state.cancel_split("again"), Ok(false));
    assert_eq!((state.split_cancellation(), state.nodes_at_resharding()), (Some("why"), None));

    begin(&mut state, 2);
    switch(&mut state);
    assert!(!state.splits_only_on_request(DEFAULTS));
    assert_eq!(state.split_postponement().seconds, 0);

    state.publish_split_preference(&"n2".into(), SplitPreference { manual: true, ..DEFAULTS });
    begin(&mut state, 3);
    switch(&mut state);
    assert!(state.splits_only_on_request(DEFAULTS));
}

/// Applies one of ten kinds of transitions, and returns false if the state rejects it.
fn apply(state: &mut ClusterState, kind: u8, number: u32) -> bool {
    let node = newcomer(&format!("n{}", number % 7));
    let counter = state.switch_number();
    match kind {
        0 | 1 => request(state, number, RULE.filter(|_| kind == 1)).is_ok(),
        2 => state.claim_attempt(&node.name, number.into()).is_ok(),
        3 => state.fence_switch(counter).is_ok(),
        4 => state.end_split(counter).is_ok(),
        5 => state.cancel_split("why").is_ok(),
        6 => state.claim_copy(0).is_ok(),
        7 => state.admit(node).is_ok(),
        8 => state.remove(&node.name).is_ok(),
        _ => {
            advance_changes(state);
            state.plan_moves(&all(state), &BTreeSet::new());
            true
        }
    }
}

fn check_transition(before: &ClusterState, after: &ClusterState) {
    assert_eq!(ClusterState::from_json(&after.to_json()).as_ref(), Ok(after));
    assert_eq!(after.unsplit_id(), ShardId(SHARDS));
    assert!(after.switch_number() >= before.switch_number());
    assert!(after.placement.epoch >= before.placement.epoch);

    if after.current_groups() != before.current_groups() {
        assert_eq!(Some(after.current_groups()), before.next_groups());
        assert_eq!(after.previous_groups(), Some(before.current_groups()));
        assert!(after.placement.epoch > before.placement.epoch);
    }
    if let Some(next) = after.next_groups().filter(|it| it.first > 0 && !before.is_splitting()) {
        assert!(next.generation() > before.resharding.last_generation);
        after.clone().end_split(before.switch_number()).expect_err("an earlier switch");
    }

    let mut replicas = BTreeSet::new();
    let layouts = after.next_groups().into_iter().chain([after.current_groups()]);
    for id in layouts.flat_map(ShardGroups::ids) {
        assert_eq!(after.usable().filter(|node| after.planned(id).contains(node)).count(), 3);
        for (replica, _) in after.shard(id).expect("a listed shard").replicas() {
            assert!(replicas.insert(replica) && !after.is_of_cancelled_split(id, replica));
        }
    }
    assert_eq!(after.numbered().flat_map(|(_, shard)| shard.replicas()).count(), replicas.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn random_transitions_keep_the_invariants(
        steps in prop::collection::vec((0..10_u8, 1..13_u32), 0..50),
    ) {
        let mut state = unsplit();
        for (kind, number) in steps {
            let before = state.clone();
            let is_accepted = apply(&mut state, kind, number);
            prop_assert!(is_accepted || state == before);
            check_transition(&before, &state);
        }

        if state.is_splitting() {
            switch(&mut state);
        }
        finish_moves(&mut state);
        state.forget(&state.meta_replicas());
        prop_assert!(state.is_settled());
    }
}
