//! Reads of a past time, wrong clocks, and the lifetimes that a rollback restores.

use kvstore_db::injected_bugs::{self, Bug};

use super::*;

const HOUR_MS: i64 = 3_600_000;

impl Tester<'_> {
    /// Sets the wall clocks of the first `count` nodes, and waits until the cluster has reacted.
    async fn turn_clocks(&self, count: usize, offset_ms: i64) {
        let cluster = &self.client.deployment.cluster;
        for node in cluster.present().into_iter().take(count) {
            cluster.clock(node).turn(offset_ms);
        }
        sleep(Duration::from_secs(8)).await;
    }

    /// Returns the time of the last node.
    fn now_ms(&self) -> u64 {
        let deployment = self.client.deployment;
        let node = *deployment.cluster.present().last().expect("a node");
        deployment.services(node).node.settings().clock.now().as_millis()
    }

    /// Stores `value` under six keys, which reaches every node.
    async fn put_all(&self, value: &str) {
        for number in 0..6 {
            self.put(&format!("c/{number}"), value).await;
        }
    }

    pub(super) async fn read_at(&self, mut request: Value, time_ms: u64) -> Vec<Value> {
        request["timeMs"] = time_ms.into();
        let pages = self.pages("ReadAt", request).await;
        pages.iter().flat_map(|page| page["versions"].as_array().expect("a list").clone()).collect()
    }

    async fn values_at(&self, time_ms: u64) -> String {
        column(&self.read_at(json!({"prefix": "c/", "limit": 4}), time_ms).await, "value")
    }

    /// Stores 1, 2 and 3, and returns the time after each.
    async fn store_all_states(&self) -> Vec<u64> {
        let mut times = Vec::new();
        for value in ["1", "2", "3"] {
            self.put_all(value).await;
            times.push(self.now_ms());
            sleep(Duration::from_secs(1)).await;
        }
        times
    }

    /// Stores 1, 2 while `count` clocks are off by `offset_ms`, and 3. Returns the states after each.
    async fn states_around_wrong_clocks(&self, count: usize, offset_ms: i64) -> [String; 3] {
        self.enable("c/", 20).await;
        self.put_all("1").await;
        let before = self.pause().await;

        self.turn_clocks(count, offset_ms).await;
        self.put_all("2").await;
        self.turn_clocks(count, 0).await;
        let between = self.pause().await;

        self.put_all("3").await;
        let after = self.pause().await;
        [self.values_at(before).await, self.values_at(between).await, self.values_at(after).await]
    }
}

const ALL_STATES: [&str; 3] = ["1 1 1 1 1 1", "2 2 2 2 2 2", "3 3 3 3 3 3"];

#[test]
fn past_read_returns_the_keys_of_its_time_and_range() {
    run(async |test| {
        test.put("c/0", "0").await;
        let unrecorded = test.pause().await;
        test.enable("c/", 2).await;
        test.put("c/1", "1").await;
        test.put("c/2", "2").await;
        test.put("c/3", "3").await;
        test.ok("Delete", json!({"key": "c/2"})).await;
        let time = test.pause().await;

        test.put("c/1", "9").await;
        test.put("c/2", "9").await;
        test.put("c/4", "9").await;
        test.ok("Delete", json!({"key": "c/3"})).await;
        for (request, values) in [
            (json!({"prefix": "c/", "limit": 1}), "0 1 3"),
            (json!({"prefix": "c/", "startKey": "c/1", "limit": 1}), "1 3"),
            (json!({"prefix": "c/", "startKey": "a", "endKey": "c/3"}), "0 1"),
            (json!({"prefix": "c/", "omitValues": true}), "- - -"),
            (json!({"key": "c/3"}), "3"),
            (json!({"key": "c/4"}), ""),
        ] {
            assert_eq!(
                column(&test.read_at(request.clone(), time).await, "value"),
                values,
                "{request}"
            );
        }

        test.put("c/1", "10").await;
        let error = test
            .fails("ReadAt", json!({"prefix": "c/", "timeMs": time}), Reason::FailedPrecondition)
            .await;
        assert!(error.message().contains(r#""c/1" does not reach"#), "{error}");
        for (request, reason) in [
            (json!({"key": "c/0", "timeMs": unrecorded}), Reason::FailedPrecondition),
            (json!({"prefix": "c", "timeMs": time}), Reason::FailedPrecondition),
            (json!({"key": "c/0", "timeMs": time + 60_000}), Reason::InvalidRequest),
            (json!({"key": "c/0", "startKey": "c", "timeMs": time}), Reason::InvalidRequest),
        ] {
            test.fails("ReadAt", request, reason).await;
        }
    });
}

#[test]
fn write_from_a_slow_clock_does_not_change_a_state_that_was_read() {
    let scenario = |is_repeatable: bool| {
        run(async |test| {
            test.enable("c/", 100).await;
            test.put_all("1").await;
            // The node does not correct so small an offset.
            test.turn_clocks(1, -450).await;

            // Some of the puts go through the slow node.
            let mut has_changed = false;
            for number in 2..20 {
                let time = test.now_ms();
                let state = test.values_at(time).await;
                test.put("c/0", &number.to_string()).await;
                has_changed |= test.values_at(time).await != state;
            }
            assert_eq!(has_changed, !is_repeatable);
        });
    };
    scenario(true);
    injected_bugs::with(Bug::UnclosedPastRead, || scenario(false));
}

#[test]
fn one_wrong_clock_does_not_affect_the_times() {
    for offset_ms in [HOUR_MS, -HOUR_MS] {
        run(async |test| {
            test.enable("c/", 20).await;
            test.turn_clocks(1, offset_ms).await;
            let start_ms = test.now_ms();
            test.put_all("1").await;

            for version in test.list(json!({"prefix": "c/"})).await {
                let time_ms =
                    version["timeMs"].as_str().and_then(|it| it.parse().ok()).expect("a time");
                assert!(
                    (start_ms..=test.now_ms()).contains(&time_ms),
                    "{version} after {start_ms}"
                );
            }
        });
    }
}

/// Checks that the past reads of `scenario` are right, and that `bug` makes them wrong.
fn assert_right_unless(bug: Bug, shape: &Shape, scenario: impl AsyncFn(&Tester<'_>) -> Vec<u64>) {
    let check = |is_right: bool| {
        run_on(shape.clone(), async |test| {
            test.enable("c/", 20).await;
            let mut states = Vec::new();
            for time in scenario(test).await {
                states.push(test.values_at(time).await);
            }
            assert_eq!(states == ALL_STATES, is_right, "{states:?}");
        });
    };
    check(true);
    injected_bugs::with(bug, || check(false));
}

#[test]
fn past_reads_have_the_writes_that_follow_a_step_of_one_clock() {
    let shape = Shape { founders: 3, replication_factor: 1, groups: 4, ..shape() };
    assert_right_unless(Bug::SteppedClock, &shape, async |test| {
        test.client.deployment.cluster.clock(0).turn(30_000);
        test.store_all_states().await
    });
}

#[test]
fn past_reads_do_not_change_when_one_clock_is_slow_and_another_node_stops() {
    let shape = Shape { founders: 3, replication_factor: 3, groups: 4, ..shape() };
    assert_right_unless(Bug::EarlierClockWins, &shape, async |test| {
        test.turn_clocks(1, -12_000).await;
        let times = test.store_all_states().await;

        test.client.deployment.cluster.crash(2, false);
        sleep(Duration::from_secs(20)).await;
        times
    });
}

#[test]
fn history_recovers_after_all_clocks_were_fast() {
    run(async |test| assert_eq!(test.states_around_wrong_clocks(3, HOUR_MS).await, ALL_STATES));

    let frozen = [ALL_STATES[0]; 3];
    injected_bugs::with(Bug::FrozenHistoryClock, || {
        run(async |test| assert_eq!(test.states_around_wrong_clocks(3, HOUR_MS).await, frozen));
    });
}

#[test]
fn earlier_times_survive_a_period_in_which_all_clocks_were_slow() {
    run(async |test| assert_eq!(test.states_around_wrong_clocks(3, -HOUR_MS).await, ALL_STATES));
}

#[test]
fn rollback_restores_the_lifetime_of_its_time() {
    run(async |test| {
        test.enable("c/", 20).await;
        let keys = ["c/expired", "c/replaced", "c/shortened", "c/sliding"];
        for key in keys {
            test.ok("Put", json!({"key": key, "value": "1", "ttl": 3})).await;
        }

        // The transaction spans several shards.
        let persist = keys.map(|key| json!({"touch": {"key": key}}));
        test.ok("Txn", json!({"operations": persist})).await;
        test.ok("Touch", json!({"key": "c/sliding", "ttl": 500})).await;
        let time = test.pause().await;

        test.ok("Touch", json!({"key": "c/expired", "ttl": 1})).await;
        test.put("c/replaced", "2").await;
        test.ok("Touch", json!({"key": "c/shortened", "ttl": 60})).await;
        test.ok("Touch", json!({"key": "c/sliding", "ttl": 500})).await;
        test.pause().await;

        let past = test.read_at(json!({"prefix": "c/"}), time).await;
        assert_eq!(
            past.iter().map(|it| it["touchedTtl"].clone()).collect::<Vec<_>>(),
            [0, 0, 0, 500]
        );

        let plan = test.ok("PlanRollback", json!({"prefix": "c/", "timeMs": time})).await;
        let steps = plan["steps"].as_array().expect("a list");
        assert_eq!(column(steps, "key"), "c/expired c/replaced c/shortened");
        assert_eq!(plan["approximate"], false);

        test.ok("Rollback", json!({"steps": steps})).await;
        for key in &keys[..3] {
            let document = test.get(key).await;
            assert_eq!(
                (&document["value"], &document["ttl"]),
                (&json!("1"), &Value::Null),
                "{key}"
            );
        }
    });
}
