//! Patterns, purges of a prefix, and the previews and grace periods of lower limits.

use super::*;

impl Tester<'_> {
    /// Returns the numbers of versions and keys.
    async fn count(&self, request: Value) -> [Value; 2] {
        let mut response = self.ok("CountVersions", request).await;
        ["versions", "keys"].map(|field| response[field].take())
    }
}

#[test]
fn interleaved_patterns_cover_their_keys_and_list_in_key_order() {
    run(async |test| {
        test.put("t/a/flags/old", "0").await;
        test.put("t/a/other/old", "0").await;
        for pattern in ["t/*/flags/", "t/*/config/"] {
            while test.ok("EnableHistory", json!({"pattern": pattern})).await["policy"]["ready"]
                != true
            {}
        }
        test.enable("t/b/data", 5).await;
        test.fails("EnableHistory", json!({"prefix": "t/c/"}), Reason::FailedPrecondition).await;
        let literal = test.ok("EnableHistory", json!({"prefix": "u/*/"})).await;
        assert!(
            literal["warning"].as_str().is_some_and(|it| it.contains("--pattern")),
            "{literal}"
        );

        for key in ["t/a/config/1", "t/a/other/1", "t/b/config/1", "t/b/data", "t/b/flags/1"] {
            test.put(key, "1").await;
        }
        let keys = column(&test.list(json!({"prefix": "t/", "limit": 2})).await, "key");
        assert_eq!(keys, "t/a/config/1 t/a/flags/old t/b/config/1 t/b/data t/b/flags/1");

        let time = test.pause().await;
        assert_eq!(
            column(&test.read_at(json!({"prefix": "t/a/flags/"}), time).await, "value"),
            "0"
        );
        test.fails("ReadAt", json!({"prefix": "t/a/", "timeMs": time}), Reason::FailedPrecondition)
            .await;

        assert_eq!(
            test.ok("DisableHistory", json!({"pattern": "t/*/flags/"})).await["disabled"],
            true
        );
        assert_eq!(
            column(&test.list(json!({"prefix": "t/b/"})).await, "key"),
            "t/b/config/1 t/b/data"
        );
    });
}

#[test]
fn purge_of_a_prefix_removes_deleted_keys_and_no_earlier_state_omits_them_silently() {
    run(async |test| {
        test.enable("t/", 9).await;
        for key in ["t/a/deleted", "t/a/kept", "t/b/deleted"] {
            test.put(key, "1").await;
            test.put(key, "2").await;
        }
        let before = test.pause().await;
        test.ok("Delete", json!({"key": "t/a/deleted"})).await;
        test.ok("Delete", json!({"key": "t/b/deleted"})).await;
        let after = test.pause().await;

        assert_eq!(test.count(json!({"prefix": "t/a/"})).await, [3, 2]);
        assert_eq!(test.ok("PurgeHistory", json!({"prefix": "t/a/"})).await["purged"], 3);
        assert_eq!(column(&test.list(json!({"prefix": "t/a/"})).await, "key"), "t/a/kept");
        assert_eq!(test.count(json!({"prefix": "t/"})).await, [2, 1]);

        let plan = test.ok("PlanRollback", json!({"prefix": "t/", "timeMs": before})).await;
        assert_eq!(plan["unreachableKeys"], json!(["t/a/"]));
        for request in [
            json!({"prefix": "t/", "timeMs": before}),
            json!({"key": "t/a/deleted", "timeMs": before}),
        ] {
            test.fails("ReadAt", request, Reason::FailedPrecondition).await;
        }
        assert_eq!(test.read_at(json!({"prefix": "t/b/"}), before).await.len(), 1);
        assert_eq!(test.read_at(json!({"prefix": "t/"}), after).await.len(), 1);
    });
}

#[test]
fn lower_limits_are_counted_first_and_wait_for_their_grace_period() {
    run(async |test| {
        test.enable("c/", 9).await;
        for value in ["1", "2", "3", "4"] {
            test.put("c/1", value).await;
        }
        test.pause().await;
        assert_eq!(test.count(json!({"prefix": "c/", "versions": 3})).await, [1, 1]);
        assert_eq!(test.count(json!({"prefix": "c/", "keepSeconds": 60})).await, [0, 0]);
        assert_eq!(test.count(json!({"prefix": "c/", "keepSeconds": 7})).await, [3, 1]);

        let values = async || column(&test.list(json!({"key": "c/1"})).await, "value");
        let lower = json!({"prefix": "c/", "keepSeconds": 7, "graceSeconds": 25});
        let policy = test.ok("EnableHistory", lower.clone()).await["policy"].take();
        assert_eq!(policy["keepSeconds"], 7);
        test.pause().await;
        test.ok("EnableHistory", json!({"prefix": "c/", "keepSeconds": 900})).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(values().await, "4 3 2 1");

        // Neither a repetition nor a change of the other limit moves the end of the grace period.
        let end = test.ok("EnableHistory", lower.clone()).await["policy"]["graceUntilMs"].take();
        test.pause().await;
        for request in [lower, json!({"prefix": "c/", "versions": 10})] {
            assert_eq!(test.ok("EnableHistory", request).await["policy"]["graceUntilMs"], end);
        }
        assert_eq!(values().await, "4 3 2 1");
        sleep(Duration::from_secs(20)).await;
        assert_eq!(values().await, "4");
    });
}
