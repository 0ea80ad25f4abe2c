//! Tests the downsampling and merging of histories, and the peer protocol.

use std::sync::Arc;

use kvstore_net::proto::admin::{MetricSeries, SlowCall};
use kvstore_net::proto::raft::{FollowerLag, HistoryPoints, MetricsSample};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::history::{FOLLOWERS_MAX, MetricsHistory, POINTS_MAX, SAMPLES_MAX};
use super::*;

/// Three seconds after a full hour.
const NOW_MS: u64 = 1_800_000_003_000;

fn request(window_seconds: u32, max_points: u32) -> GetMetricsHistoryRequest {
    GetMetricsHistoryRequest { node: String::new(), window_seconds, max_points }
}

fn grid(window_seconds: u32, max_points: u32) -> Grid {
    Grid::new(&request(window_seconds, max_points), 1, NOW_MS).expect("valid")
}

/// Returns a two-second sample whose reads are all in one latency bucket.
fn reads(count: u64, bucket: usize) -> MetricsSample {
    let mut latencies = vec![0; bucket];
    latencies.push(count);
    MetricsSample { millis: 2_000, reads: count, latencies, ..MetricsSample::default() }
}

fn lagging(followers: &[(&str, u64)]) -> MetricsSample {
    let followers =
        followers.iter().map(|&(node, entries)| FollowerLag { node: node.into(), entries });
    MetricsSample { followers: followers.collect(), ..reads(0, 0) }
}

fn node(id: &str, points: Vec<MetricsSample>) -> (String, HistoryPoints) {
    (id.to_owned(), HistoryPoints { points })
}

/// Formats a column for each node and for the cluster, because NaN does not equal itself.
fn table(response: GetMetricsHistoryResponse, column: fn(MetricSeries) -> Vec<f64>) -> Vec<String> {
    let nodes = response.nodes.into_iter().map(|node| (node.id, node.series));
    let rows = nodes.chain([("all".to_owned(), response.cluster)]);
    rows.map(|(id, series)| format!("{id} {:?}", column(series.expect("set")))).collect()
}

#[test]
fn nodes_with_different_clocks_align_and_pauses_and_restarts_leave_gaps() {
    let grid = grid(16, 4);
    let history = |id: &str, uptime: u64, samples: &[(u64, u64)]| {
        let history = MetricsHistory::default();
        for &(age, count) in samples {
            history.push(Duration::from_secs(uptime - age), reads(count, 0));
        }
        node(id, history.read(&grid.query(), Duration::from_secs(uptime)).points)
    };
    let paused = history("paused", 90_000, &[(16, 999), (14, 10), (12, 30), (4, 0), (2, 8)]);
    let restarted = history("restarted", 3, &[(1, 2)]);
    assert_eq!(
        table(grid.merge(&[paused, restarted], &[], Vec::new()), |it| it.reads),
        [
            "paused [10.0, NaN, 0.0, 4.0]",
            "restarted [NaN, NaN, NaN, 1.0]",
            "all [10.0, NaN, 0.0, 5.0]"
        ]
    );
}

#[test]
fn cluster_percentiles_weigh_nodes_by_their_requests() {
    let fast = node("fast", vec![reads(1_000, 10), reads(1_000, 10), reads(0, 0)]);
    let slow = node("slow", vec![reads(5, 20), reads(50, 20), reads(0, 0)]);
    let all = grid(12, 3).merge(&[fast, slow], &[], Vec::new()).cluster.expect("set");
    assert!(all.p99_seconds[0] < 0.002 && all.p99_seconds[1] > 0.5, "{all:?}");
    assert!(all.p50_seconds[1] < 0.002 && all.p50_seconds[2].is_nan(), "{all:?}");
}

#[test]
fn lag_belongs_to_the_follower_even_if_it_is_silent() {
    let leader = node("a", vec![lagging(&[("b", 7), ("removed", 900)]), lagging(&[("c", 40)])]);
    let follower = node("b", vec![MetricsSample { apply_lag: 3, ..reads(0, 0) }; 2]);
    let nodes = [leader, follower];
    let silent = ["c", "d"].map(|id| SilentNode { id: id.into(), reason: String::new() });
    assert_eq!(
        table(grid(8, 2).merge(&nodes, &[], silent.into()), |it| it.lag_entries),
        ["a [0.0, 0.0]", "b [7.0, 3.0]", "c [NaN, 40.0]", "all [7.0, 40.0]"]
    );
    assert_eq!(
        table(grid(8, 2).merge(&nodes[1..], &nodes[..1], Vec::new()), |it| it.lag_entries),
        ["b [7.0, 3.0]", "all [7.0, 3.0]"]
    );
}

#[test]
fn history_keeps_a_bounded_number_of_samples_and_the_largest_lags() {
    let (history, now) = (MetricsHistory::default(), Duration::from_secs(1));
    for entries in 0..2_000 {
        let sample = lagging(&[(&format!("n{}", entries % 50), entries), ("n49", 1_998)]);
        history.push(Duration::ZERO, MetricsSample { reads: 1, ..sample });
    }
    let query = grid(60, 1).query();
    let point = history.read(&query, now).points.remove(0);
    assert_eq!((point.reads, point.followers.len()), (SAMPLES_MAX as u64, FOLLOWERS_MAX));
    assert_eq!(
        point.followers[..3],
        lagging(&[("n49", 1_999), ("n48", 1_998), ("n47", 1_997)]).followers
    );
    let point = history.read(&HistoryQuery { lag_of: "n0".into(), ..query }, now).points.remove(0);
    assert_eq!((point.reads, point.followers), (0, lagging(&[("n0", 1_950)]).followers));
}

#[test]
fn steady_load_has_no_gaps_or_dips_on_any_grid() {
    let history = MetricsHistory::default();
    for number in 1..=1_800 {
        history.push(Duration::from_secs(2 * number), reads(20, 0));
    }
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let request = request(random.random_range(1..=3_000), random.random_range(1..=POINTS_MAX));
        let now_ms = NOW_MS + random.random_range(0..3_600_000);
        let grid = Grid::new(&request, random.random_range(1..100), now_ms).expect("valid");
        let now = Duration::from_millis(random.random_range(3_600_000..3_602_000));
        let response =
            grid.merge(&[node("a", history.read(&grid.query(), now).points)], &[], vec![]);
        assert!(response.points <= request.max_points, "seed {seed}");
        assert!(
            response.points * response.step_ms >= request.window_seconds * 1_000,
            "seed {seed}"
        );
        let expected = vec![10.0; response.points as usize];
        assert_eq!(response.cluster.expect("set").reads, expected, "seed {seed}");
    }
}

#[test]
fn response_for_fifty_nodes_is_bounded() {
    let grid = Grid::new(&request(0, POINTS_MAX), 50, NOW_MS).expect("valid");
    let nodes: Vec<_> =
        (0..50).map(|id| node(&format!("{id:064}"), vec![reads(1, 9); 120])).collect();
    let response = grid.merge(&nodes, &[], Vec::new());
    assert_eq!((response.points, response.step_ms), (120, 30_000));
    assert!(response.encoded_len() < 576 << 10);
}

#[test]
fn excessive_requests_report_the_allowed_value() {
    for (request, text) in [(request(3_601, 0), "at most 3600"), (request(0, 361), "at most 360")] {
        let error = Grid::new(&request, 1, NOW_MS).expect_err("too large");
        assert!(error.to_string().ends_with(text), "{error}");
    }
}

#[test]
fn extreme_peer_messages_do_not_overflow() {
    let history = MetricsHistory::default();
    history.push(Duration::from_secs(2), reads(1, 0));
    for step_ms in [0, 1, u32::MAX] {
        let query =
            HistoryQuery { age_ms: u64::MAX, step_ms, points: u32::MAX, lag_of: String::new() };
        assert_eq!(history.read(&query, Duration::ZERO).points.len(), POINTS_MAX as usize);
    }
    let sample = MetricsSample { latencies: vec![u64::MAX; 99], ..lagging(&[("b", u64::MAX)]) };
    let nodes = [node("a", vec![sample.clone(); 9]), node("b", vec![sample])];
    assert_eq!(
        grid(8, 2).merge(&nodes, &[], Vec::new()).cluster.expect("set").p99_seconds.len(),
        2
    );
}

#[tokio::test]
async fn peer_errors_are_explained() {
    let respond = |request| Arc::<peer::Inspector>::default().respond(request);
    for (response, text) in [
        (respond(peer::encode_request(Query::Status(true)).slice(1..)).await, "starting"),
        (respond(vec![].into()).await, "does not support"),
        (respond(vec![0xff].into()).await, "decode"),
        (vec![1, 0].into(), "older release"),
        (vec![peer::KIND, 0xff].into(), "malformed"),
    ] {
        let error = peer::decode_response(&response).expect_err(text);
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn only_the_slowest_calls_of_all_nodes_are_kept() {
    let list = |seconds: &[f64]| ListSlowResponse {
        node: String::new(),
        calls: seconds.iter().map(|&seconds| SlowCall { seconds, ..SlowCall::default() }).collect(),
    };
    let mut lists = [list(&[9.0, 2.0, 1.0]), list(&[5.0, 4.0]), list(&[3.0])];
    keep_slowest(&mut lists, 3);
    assert_eq!(lists, [list(&[9.0]), list(&[5.0, 4.0]), list(&[])]);
}
