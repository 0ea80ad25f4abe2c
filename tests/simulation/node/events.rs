//! Scenarios for the replicated event list.

use std::sync::Arc;

use kvstore_db::node::Node;
use kvstore_db::node::events::{Event, EventKind};
use kvstore_db::raft::types::GroupId;
use kvstore_simulator::cluster::Cluster;
use kvstore_simulator::run::simulate;
use tokio::time::sleep;

use super::scenarios::{PATIENCE, led_by_first, wait};

fn node(cluster: &Cluster, index: usize) -> Arc<Node> {
    cluster.running(index).expect("up").node
}

async fn wait_until_replicated(cluster: &Cluster) {
    let is_empty =
        |node: &Node| EventKind::ALL.iter().all(|it| node.events().queued(*it).is_empty());
    wait("all events are replicated", || {
        cluster.all_running().iter().all(|(_, it)| is_empty(&it.node))
    })
    .await;
}

/// Returns the texts of the events of `kind`, and the warnings.
async fn list(cluster: &Cluster, index: usize, kind: EventKind) -> (Vec<String>, String) {
    let list = node(cluster, index).event_log.list_events(&[kind]).await.expect("a member");
    (list.events.into_iter().map(|event| event.text).collect(), list.warnings.join("; "))
}

#[test]
fn concurrent_events_outlive_their_nodes_and_a_lost_quorum() {
    simulate(1, async || {
        let cluster = led_by_first(1).await;
        for index in 0..3 {
            node(&cluster, index).events().record(Event::new(EventKind::Restore, "stored"));
        }
        wait_until_replicated(&cluster).await;

        cluster.crash(0, true);
        sleep(PATIENCE).await;
        assert_eq!(
            list(&cluster, 1, EventKind::Restore).await,
            (vec!["stored".to_owned(); 3], String::new())
        );
        let (elections, _) = list(&cluster, 1, EventKind::Election).await;
        assert!(elections[0].contains("became the leader of"), "{elections:?}");
        assert!(!elections[0].contains(&cluster.name(0).0), "{elections:?}");

        cluster.crash(2, true);
        node(&cluster, 1).events().record(Event::new(EventKind::Restore, "queued"));
        let (texts, warning) = list(&cluster, 1, EventKind::Restore).await;
        assert_eq!(texts, ["queued", "stored", "stored", "stored"]);
        assert!(warning.contains("cannot reach a quorum"), "{warning}");

        cluster.start(0).await.expect("its disk works");
        wait_until_replicated(&cluster).await;
        assert_eq!(list(&cluster, 0, EventKind::Restore).await.0, texts);
        cluster.end().await;
    });
}

#[test]
fn flood_is_paced_and_counted_and_evicts_no_other_kind() {
    simulate(2, async || {
        let cluster = led_by_first(2).await;
        let flooded = node(&cluster, 1);
        let entries = || flooded.replica(GroupId::META).expect("a member").status().last_index;
        flooded.events().record(Event::new(EventKind::Split, "rare"));

        let before = entries();
        for _ in 0..1_000 {
            for _ in 0..3 {
                flooded.events().record(Event::new(EventKind::Alarm, &"x".repeat(100)));
            }
            sleep(PATIENCE / 1_000).await;
        }
        assert!(entries() - before < 60, "{} entries", entries() - before);
        wait_until_replicated(&cluster).await;

        let (alarms, warning) = list(&cluster, 2, EventKind::Alarm).await;
        assert!((256..1_000).contains(&alarms.len()), "{} events", alarms.len());
        assert!(warning.contains("alarm events were dropped"), "{warning}");
        assert_eq!(list(&cluster, 2, EventKind::Split).await.0, ["rare"]);

        let idle = entries();
        sleep(PATIENCE).await;
        assert_eq!(entries(), idle, "an idle cluster writes no events");
        cluster.end().await;
    });
}
