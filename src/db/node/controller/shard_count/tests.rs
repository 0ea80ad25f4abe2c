//! Tests the triggers and recommendations with given reports. The simulation `router::shard_count` tests
//! them in simulated clusters.

use std::collections::BTreeSet;

use kvstore_core::cluster::Settings;

use super::cost_model::Utilization;
use super::workload::WorkloadReport;
use super::*;
use crate::node::SplitPolicy;
use crate::node::request_mix::Arrivals;
use crate::node::testing::newcomer;

const REQUESTS: u64 = 3_600;
const GIB: u64 = 1 << 30;
const GRACE: Duration = Duration::from_mins(30);

pub(super) fn puts_to_any_node(nodes: u32) -> RequestMix {
    let writes = Arrivals { total: REQUESTS, at_leader: REQUESTS / u64::from(nodes) };
    RequestMix { writes, ..RequestMix::default() }
}

pub(super) fn puts_to_leaders() -> RequestMix {
    puts_to_any_node(1)
}

pub(super) fn ranges() -> RequestMix {
    RequestMix { scattered: REQUESTS, ..RequestMix::default() }
}

pub(super) fn batches() -> RequestMix {
    RequestMix { transactions: REQUESTS, ..RequestMix::default() }
}

fn name(number: u32) -> NodeName {
    NodeName(format!("n{number}"))
}

fn idle() -> WorkloadReport {
    WorkloadReport {
        volume_bytes: Some(100 * GIB),
        spare_bytes: 80 * GIB,
        ..WorkloadReport::default()
    }
}

/// A cluster in which node n0 has `report`, and the other nodes are idle.
struct Case {
    state: ClusterState,
    report: WorkloadReport,
    proposal: Option<SplitProposal>,
}

impl Case {
    fn unsplit(nodes: u32) -> Self {
        let founders = (0..nodes).map(|number| newcomer(&name(number))).collect();
        let state = ClusterState::found_whole(founders, 16, Settings::default());
        Self { state, report: idle(), proposal: None }
    }

    fn resharded(mut self, shards: u32) -> Self {
        let all: BTreeSet<_> = self.state.members.keys().cloned().collect();
        self.state.begin_resharding(ShardLayout::ungrouped(shards), &all).expect("allowed");
        let number = self.state.claim_split().expect("a resharding runs");
        self.state.end_split(number).expect("the current attempt");
        self
    }

    fn grown_to(mut self, nodes: u32) -> Self {
        for number in self.state.usable_nodes()..nodes {
            let record = self.state.members[&name(0)].clone();
            self.state.members.insert(name(number), record);
        }
        self
    }

    fn serving(mut self, mix: RequestMix, cpu: f64) -> Self {
        self.report.mix = mix;
        self.report.recent_requests = mix.total();
        self.report.utilization.cpu = cpu;
        self
    }

    fn assess<T>(&self, decide: impl FnOnce(&Assessment<'_>) -> T) -> T {
        let mut reports: Reports =
            self.state.members.keys().map(|it| (it.clone(), idle())).collect();
        reports.insert(name(0), self.report.clone());
        decide(&Assessment::new(&self.state, &reports, AdaptivePolicy::default()))
    }

    fn proposed(&mut self) -> Option<u32> {
        let policy = SplitPolicy { grace_period: GRACE, ..SplitPolicy::default() };
        self.proposal = self.assess(|it| it.propose(policy, self.proposal.as_ref()));
        self.proposal.as_ref().map(|it| it.shards)
    }

    fn recommended(&self) -> Option<u32> {
        self.assess(|it| Some(it.recommend()?.shards))
    }
}

#[test]
fn recommendation_follows_the_requests() {
    for (nodes, shards, mix, expected) in [
        (9, 16, puts_to_any_node(9), Some(3)),
        (9, 9, puts_to_any_node(9), Some(3)),
        (9, 9, ranges(), Some(3)),
        (9, 9, batches(), Some(3)),
        (9, 3, puts_to_leaders(), Some(9)),
        (9, 3, puts_to_any_node(9), None),
        (9, 9, puts_to_leaders(), None),
        (9, 18, puts_to_leaders(), None),
        (9, 16, RequestMix::default(), None),
        (4, 16, batches(), Some(1)),
    ] {
        let mut case = Case::unsplit(nodes).resharded(shards).serving(mix, 0.1);
        assert_eq!(case.recommended(), expected, "{nodes} nodes, {shards} shards, {mix:?}");

        case.report.recent_requests = 0;
        assert_eq!(case.recommended(), None, "an idle cluster gets no advice");
        if let Some(shards) = expected {
            assert_eq!(case.resharded(shards).serving(mix, 0.1).recommended(), None);
        }
    }
    assert_eq!(Case::unsplit(3).serving(puts_to_leaders(), 0.9).recommended(), None);
}

#[test]
fn recommended_merge_overloads_neither_disks_nor_the_apply_task() {
    let mut case = Case::unsplit(4).resharded(16).serving(batches(), 0.1);
    case.report.shard_bytes = GIB;
    assert_eq!(case.recommended(), Some(4));

    let mut case = Case::unsplit(9).resharded(9).serving(puts_to_any_node(9), 0.3);
    case.report.utilization.apply = 0.4;
    assert_eq!(case.recommended(), None);
}

#[test]
fn load_causes_a_split_only_if_the_requests_gain() {
    let mut hot_key = puts_to_leaders();
    hot_key.by_hash[5] = REQUESTS;
    let mostly_batches = RequestMix::sum(&[batches(), batches(), puts_to_leaders()]);

    for (nodes, mix, expected) in [
        (4, puts_to_leaders(), Some(4)),
        (9, puts_to_leaders(), Some(9)),
        (9, puts_to_any_node(9), Some(3)),
        (3, puts_to_leaders(), None),
        (4, puts_to_any_node(4), None),
        (4, ranges(), None),
        (4, hot_key, None),
        (9, mostly_batches, None),
        (30, batches(), None),
        (9, RequestMix::default(), None),
    ] {
        assert_eq!(Case::unsplit(nodes).serving(mix, 0.9).proposed(), expected, "{nodes}: {mix:?}");
        assert_eq!(Case::unsplit(nodes).serving(mix, 0.6).proposed(), None);
    }
}

#[test]
fn busy_apply_task_causes_a_split_on_a_machine_with_idle_cores() {
    let mut case = Case::unsplit(4).serving(puts_to_any_node(4), 0.0);
    case.report.utilization = Utilization { cpu: 0.2, apply: 0.9 };
    assert_eq!(case.proposed(), Some(4));
}

#[test]
fn each_size_limit_causes_a_split_whatever_the_requests() {
    for (shard, volume, spare) in [(9, 100, 80), (3, 10, 7), (3, 100, 5)] {
        let mut case = Case::unsplit(4).serving(batches(), 0.1);
        case.report.volume_bytes = Some(volume * GIB);
        case.report.spare_bytes = spare * GIB;
        case.report.shard_bytes = (shard - 1) * GIB;
        assert_eq!(case.proposed(), None);

        case.report.shard_bytes = shard * GIB;
        assert_eq!(case.proposed(), Some(4));
        assert_eq!(case.recommended(), Some(4));
    }
}

#[test]
fn dip_keeps_a_proposal_but_a_lasting_drop_withdraws_it() {
    let mut case = Case::unsplit(4).serving(puts_to_leaders(), 0.0);
    for (cpu, expected) in [(0.75, Some(4)), (0.55, Some(4)), (0.45, None), (0.55, None)] {
        case.report.utilization.cpu = cpu;
        assert_eq!(case.proposed(), expected, "{cpu}");
    }
    for (size, expected) in [(9, Some(4)), (7, Some(4)), (5, None), (7, None)] {
        case.report.shard_bytes = size * GIB;
        assert_eq!(case.proposed(), expected, "{size}");
    }
}

#[test]
fn count_grows_with_half_as_many_nodes_again_and_never_shrinks() {
    let busy = |case: Case| case.serving(puts_to_leaders(), 0.9).proposed();
    let four = || Case::unsplit(4).resharded(4);
    for (nodes, expected) in [(5, None), (6, Some(6))] {
        let mut large = four().grown_to(nodes);
        large.report.shard_bytes = 9 * GIB;
        assert_eq!(large.proposed(), expected);
    }

    assert_eq!(busy(four().grown_to(6)), None, "the gain is too small");
    assert_eq!(busy(four().grown_to(8)), Some(8));
    assert_eq!(four().grown_to(6).proposed(), None);
    assert_eq!(four().grown_to(6).serving(ranges(), 0.9).proposed(), None);
    assert_eq!(busy(Case::unsplit(4).resharded(16).grown_to(9)), None);

    let mut merged = four().grown_to(9).resharded(1);
    merged.report.shard_bytes = 20 * GIB;
    assert_eq!(merged.recommended(), Some(9));
    assert_eq!(busy(merged), None);
}

#[test]
fn explicit_settings_of_any_node_apply() {
    let mut case = Case::unsplit(4);
    assert_eq!(case.proposed(), None);
    case.report.explicit_delay = Some(2 * GRACE);
    assert_eq!(case.proposed(), Some(4));
    assert_eq!(case.proposal.as_ref().map(|it| it.delay), Some(2 * GRACE));
    case.report.has_explicit_count = true;
    assert_eq!(case.proposed(), Some(16));

    let mut case = case.resharded(4).grown_to(20);
    assert_eq!(case.proposed(), None, "only the first split follows the node count");
    assert_eq!(case.serving(puts_to_leaders(), 0.9).proposed(), Some(16));
}

#[test]
fn first_split_of_an_operator_uses_all_nodes() {
    for (nodes, mix, expected) in
        [(9, RequestMix::default(), 9), (9, ranges(), 3), (8, ranges(), 8), (3, ranges(), 3)]
    {
        let case = Case::unsplit(nodes).serving(mix, 0.1);
        case.assess(|it| assert_eq!(it.first_count(), Some(expected)));
    }
}
