//! Tests the observer against peers that respond, time out, or run an older release.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::pending;
use kvstore_core::telemetry::Severity;
use kvstore_storage::util::fs::Space;

use super::*;

/// Responds to every request with an error, like a release without `Observe`.
struct Older;

impl RequestHandler for Older {
    fn answer(&self, _: &NodeName, _: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(ready(Bytes::from_static(&[1, 0])))
    }
}

/// Fake peers whose name selects their behavior: `silent` never responds, `older` does not support
/// the request, `away` is unreachable, `distant` responds late, and all others respond normally.
struct Nodes {
    names: Vec<&'static str>,
    observed: Observation,
    asked: Arc<AtomicUsize>,
}

impl PeerNodes for Nodes {
    fn names(&self) -> Vec<NodeName> {
        self.names.iter().copied().map(NodeName::from).collect()
    }

    fn ask(
        &self,
        node: &NodeName,
        question: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let from = NodeName::from("n1");
        let answer = match node.0.as_str() {
            "silent" => return Box::pin(pending()),
            "away" => return Box::pin(ready(Err("connection refused".to_owned()))),
            "older" => Older.answer(&from, question),
            name => {
                let observer = Observer::new(name.to_owned(), Arc::default());
                observer.note(self.observed.clone());
                observer.answering(Older).answer(&from, question)
            }
        };

        let delay = self.round_trip_allowance(node);
        Box::pin(async move {
            tokio::time::sleep(delay).await;
            Ok(answer.await)
        })
    }

    fn round_trip_allowance(&self, node: &NodeName) -> Duration {
        if node.0 == "distant" { 2 * COLLECT_WITHIN } else { Duration::ZERO }
    }
}

fn alarm(name: &'static str, severity: Severity, text: &str) -> telemetry::Alarm {
    telemetry::Alarm { name, severity, text: text.to_owned(), remedy: "mend it" }
}

#[tokio::test(start_paused = true)]
async fn observe_queries_all_nodes_and_lists_unresponsive_ones() {
    let disk = Some(Space { total: 1_000, available: 400 });
    let late = alarm("backup_late", Severity::Warn, "the newest backup is old");
    let observed =
        Observation { alarms: vec![late.clone()], disk, leads: 3, ..Observation::default() };
    let asked = Arc::<AtomicUsize>::default();
    let names = vec!["silent", "n3", "older", "n2", "away"];
    let others = Nodes { names, observed, asked: Arc::clone(&asked) };
    let observer = Observer::new("n1".to_owned(), others);
    let full = alarm("disk_full", Severity::Page, "no room");
    observer.note(Observation { alarms: vec![full, late], ..Observation::default() });

    let begun = Instant::now();
    let answer = observer.observe().await;
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    let alarms: Vec<_> =
        answer.alarms.iter().map(|it| (it.name.as_str(), it.nodes.join(" "))).collect();
    let expected = [("disk_full", "n1".to_owned()), ("backup_late", "n1 n2 n3".to_owned())];
    assert_eq!(alarms, expected, "identical alarms are merged");
    let nodes: Vec<_> = answer.nodes.iter().map(|it| (it.id.as_str(), it.leaders)).collect();
    assert_eq!(nodes, [("n1", 0), ("n2", 3), ("n3", 3)]);
    assert_eq!((answer.nodes[1].disk_total_bytes, answer.nodes[1].disk_free_bytes), (1e3, 4e2));
    let silent: Vec<_> =
        answer.silent.iter().map(|it| (it.id.as_str(), it.reason.as_str())).collect();
    let older = "it runs an older release that does not support this request";
    let expected =
        [("away", "connection refused"), ("older", older), ("silent", "no answer within 900ms")];
    assert_eq!(silent, expected);

    assert_eq!(observer.observe().await, answer);
    assert_eq!(asked.load(Ordering::Relaxed), 5, "the response is cached briefly");
    tokio::time::advance(CACHE_TTL).await;
    observer.observe().await;
    assert_eq!(asked.load(Ordering::Relaxed), 10);
}

#[tokio::test(start_paused = true)]
async fn distant_node_gets_more_time() {
    let others =
        Nodes { names: vec!["distant"], observed: Observation::default(), asked: Arc::default() };
    let response = Observer::new("n1".to_owned(), others).observe().await;
    assert_eq!(response.nodes.len(), 2, "{:?}", response.silent);
}

#[test]
fn oversized_response_is_truncated_but_keeps_alarms() {
    let answer = |number: usize| {
        let observer = Observer::new(format!("{number:0>60}"), Arc::default());
        let text = format!("{number} {}", "x".repeat(250));
        let alarms = if number.is_multiple_of(10) {
            vec![alarm("damaged", Severity::Warn, &text)]
        } else {
            Vec::new()
        };
        observer.note(Observation { alarms, ..Observation::default() });
        Ok(observer.here.response())
    };
    let merged = merge((0..1_024).map(answer));
    assert!(merged.encoded_len() <= RESPONSE_BYTES_MAX, "{}", merged.encoded_len());
    assert!(merged.encoded_len() > RESPONSE_BYTES_MAX / 10 * 9, "there was room for more");
    assert_eq!(merged.alarms.len(), 103);
    assert_eq!(merged.left_out as usize, 1_024 - merged.nodes.len());
}

#[tokio::test]
async fn other_requests_are_delegated() {
    let observer = Observer::new("n1".to_owned(), Arc::default());
    let (from, question) = (NodeName::from("n2"), Bytes::from_static(&[3, 4]));
    assert_eq!(observer.answering(Older).answer(&from, question).await, &[1, 0][..]);
}
