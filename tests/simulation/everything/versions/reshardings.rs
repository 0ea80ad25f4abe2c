//! Reads of a past time during the switch of a resharding.

use futures::future::join_all;
use kvstore_core::cluster::{ClusterState, ShardLayout};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::ReshardingPhase;

use super::*;

/// A time, and the result of a read of that time if it succeeded.
type State = (u64, Option<Value>);

/// How the reads meet the switch.
#[derive(Clone, Copy)]
enum Reads {
    /// Reads and writes alternate, so a write follows a read that ended before the switch.
    Before,
    /// One read begins this long after the sources have closed, and the writes follow it.
    During(Duration),
}

/// Reads on one node, whose clock is ahead of the others, and writes on another node.
struct Race<'a> {
    test: &'a Tester<'a>,
    reader: usize,
}

impl Race<'_> {
    async fn send_to(&self, node: usize, rpc: &str, request: Value) -> Option<Value> {
        // The tester sends each request to the node after the previous one.
        self.test.sent.set(node + 2);
        self.test.send(rpc, request).await.ok()
    }

    async fn read(&self, time: u64) -> State {
        (time, self.send_to(self.reader, "ReadAt", json!({"prefix": "c/", "timeMs": time})).await)
    }

    async fn read_now(&self) -> State {
        let node = self.test.client.deployment.services(self.reader).node;
        self.read(node.settings().clock.now().as_millis()).await
    }

    async fn write(&self, number: usize) {
        let put = json!({"key": format!("c/{number}"), "value": "1"});
        self.send_to(self.reader + 1, "Put", put).await;
    }

    fn is_switching(&self) -> bool {
        let nodes = self.test.client.deployment.cluster.all_running();
        let mut reports = nodes.iter().filter_map(|(_, it)| it.node.coordinated_resharding());
        reports.any(|it| it.phase == ReshardingPhase::Switching)
    }

    /// Changes the layout, and returns the states that were read meanwhile.
    async fn reshard(&self, reads: Reads) -> Vec<State> {
        let deployment = self.test.client.deployment;
        let (cluster, node) = (&deployment.cluster, deployment.services(self.reader).node);
        let layout = ShardLayout::ungrouped(5);
        let names = cluster.present().into_iter().map(|it| cluster.name(it).clone()).collect();
        let begin = |state: &mut ClusterState| state.begin_resharding(layout, &names);
        let groups = || node.meta().state().expect("a member").current_groups();
        let sources = groups();
        node.meta().change(begin).await.expect("no other resharding is running");

        let mut states = Vec::new();
        match reads {
            Reads::Before => {
                while groups() == sources {
                    states.push(self.read_now().await);
                    self.write(states.len()).await;
                }
            }
            Reads::During(delay) => {
                while !self.is_switching() {
                    sleep(Duration::from_millis(1)).await;
                }
                sleep(delay).await;
                states.push(self.read_now().await);
                join_all((0..6).map(|number| self.write(number))).await;
            }
        }
        states
    }
}

/// Returns true if a second read of a time has another result. Each node takes a turn as the reader,
/// because the clock of the coordinator hides a fault.
fn does_the_past_change(reads: Reads) -> bool {
    let has_changed = Cell::new(false);
    for reader in 0..3 {
        run(async |test| {
            test.enable("c/", 100).await;
            let cluster = &test.client.deployment.cluster;
            for other in (0..3).filter(|node| *node != reader) {
                // The nodes do not correct so small an offset.
                cluster.clock(other).turn(-450);
            }
            sleep(Duration::from_secs(8)).await;

            let race = Race { test, reader };
            let mut states = race.reshard(reads).await;
            states.retain(|(_, result)| result.is_some());
            assert!(!states.is_empty());
            for state in states {
                let again = race.read(state.0).await;
                has_changed.update(|it| it || again != state);
            }
        });
    }
    has_changed.get()
}

#[test]
fn targets_date_writes_after_a_time_that_was_read_in_the_sources() {
    assert!(!does_the_past_change(Reads::Before));
    injected_bugs::with(Bug::LostClosedTime, || assert!(does_the_past_change(Reads::Before)));
}

#[test]
fn read_that_meets_the_switch_closes_its_time_in_the_targets() {
    let does_change = || {
        let mut delays = (0..24).step_by(3).map(Duration::from_millis);
        delays.any(|delay| does_the_past_change(Reads::During(delay)))
    };
    assert!(!does_change());
    injected_bugs::with(Bug::ClosedInRetiredLayout, || assert!(does_change()));
}
