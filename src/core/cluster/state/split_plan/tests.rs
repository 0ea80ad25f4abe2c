//! Tests of the choice of a shard layout.

use super::super::tests::{all, newcomer};
use super::*;
use crate::cluster::Release;

const RULE: Option<KeyGroups> = Some(KeyGroups { delimiter: '/', segments: 2 });
const LAYOUT: ShardLayout = ShardLayout { shards: 3, key_groups: RULE };
const REQUEST: SplitRequest = SplitRequest { shards: Some(3), key_groups: RULE };
const DEFAULTS: SplitPreference = SplitPreference { manual: false, key_groups: None };
const GROUPED: SplitPreference = SplitPreference { manual: false, key_groups: RULE };

fn four_nodes() -> ClusterState {
    ClusterState::found_whole(["n1", "n2", "n3", "n4"].map(newcomer).into(), 8, Settings::default())
}

fn assert_rejected(state: &ClusterState, request: SplitRequest, expected: &str) {
    let error = state.clone().split_on_request(request, DEFAULTS, &all(state)).expect_err(expected);
    assert!(error.0.contains(expected), "{error}");
}

#[test]
fn split_into_fewer_shards_keeps_the_id_of_the_unsplit_shard() {
    let mut state = four_nodes();
    let (reached, source) = (all(&state), state.shard(ShardId(8)).cloned());
    assert_eq!(state.split_on_request(REQUEST, DEFAULTS, &reached), Ok(LAYOUT));
    assert!(state.numbered().map(|(id, _)| id.0).eq([0, 1, 2, 8]));
    assert!(state.numbered().all(|(id, it)| it.voters.len() == 3 && state.planned(id).len() == 3));
    assert_eq!((state.shard(ShardId(8)), state.shard(ShardId(3))), (source.as_ref(), None));
    assert_eq!((state.key_groups(), state.custom_layout()), (None, None));
    let attempt = state.claim_split().expect("the split has begun");
    state.end_split(attempt).expect("the only attempt");
    let stored = ClusterState::from_json(&state.to_json()).expect("a state");
    assert_eq!((stored.format, stored.custom_layout()), (3, Some(LAYOUT)));

    assert_eq!(state.split_on_request(REQUEST, DEFAULTS, &reached), Ok(LAYOUT));
    assert_eq!(state, stored);
}

#[test]
fn impossible_requests_are_rejected() {
    let mut state = four_nodes();
    for shards in [0, 4_097] {
        assert_rejected(&state, SplitRequest { shards: Some(shards), ..REQUEST }, "1 to 4096");
    }
    let reached = ["n1", "n2", "n3"].map(NodeName::from).into();
    let error = state.split_on_request(REQUEST, DEFAULTS, &reached).expect_err("n4 is down");
    assert!(error.0.contains("cannot reach n4"), "{error}");
}

#[test]
fn custom_layout_excludes_older_releases() {
    let founders = vec![newcomer("n1"), JoiningNode { program: None, ..newcomer("n2") }];
    let mut state = ClusterState::found_split(founders, 3, LAYOUT, Settings::default());
    let older = JoiningNode { program: Some(Release::unknown()), ..newcomer("n2") };
    state.admit(older).expect_err("n2 would ignore the key groups");
}

#[test]
fn settings_of_every_node_count() {
    let mut state = four_nodes();
    let (reached, node) = (all(&state), NodeName::from("n2"));
    state.publish_split_preference(&"n3".into(), GROUPED);
    state.publish_split_preference(&node, SplitPreference { manual: true, ..DEFAULTS });
    assert!(!state.split_automatically(DEFAULTS, &reached));
    let key_groups = Some(KeyGroups { delimiter: ':', segments: 1 });
    state.publish_split_preference(&node, SplitPreference { key_groups, ..DEFAULTS });
    assert!(!state.split_automatically(DEFAULTS, &reached));
    assert_rejected(&state, REQUEST, "node n2 is configured for 1-segment key groups");
    state.publish_split_preference(&node, DEFAULTS);
    assert!(state.split_automatically(DEFAULTS, &reached));
    assert_eq!(state.layout(), ShardLayout { shards: 8, ..LAYOUT });
}

#[test]
fn stored_state_of_format_3_is_readable() {
    let state = ClusterState::from_json(include_bytes!("format-3.json")).expect("a state");
    assert_eq!((state.custom_layout(), state.unsplit_id()), (Some(LAYOUT), ShardId(8)));
}

#[test]
fn cancellation_fences_the_split_and_resets_the_layout() {
    let mut state = four_nodes();
    let reached = all(&state);
    assert_eq!(state.cancel_split("why"), Ok(false));
    state.split_on_request(REQUEST, DEFAULTS, &reached).expect("begins");
    let attempt = state.claim_split().expect("the split has begun");
    let target = state.shards[0].clone();

    assert_eq!(state.cancel_split("why"), Ok(true));
    let stored = String::from_utf8(state.to_json()).expect("JSON");
    let record = r#""split_cancellation":{"fence":2,"last_replica":16,"reason":"why"}"#;
    assert!(stored.contains(record), "{stored}");
    assert_eq!(ClusterState::from_json(stored.as_bytes()).as_ref(), Ok(&state));
    assert!(state.is_settled() && !state.split_automatically(DEFAULTS, &reached));

    let layout = state.split_on_request(SplitRequest::default(), DEFAULTS, &reached);
    assert_eq!(layout, Ok(ShardLayout::ungrouped(8)));
    assert!(!state.report(ShardId(0), 5, &target.voters, &target.learners));
    state.end_split(attempt).expect_err("the attempt was cancelled");

    let attempt = state.claim_split().expect("the split has begun");
    state.end_split(attempt).expect("the current attempt");
    state.cancel_split("why").expect_err("too late");
}
