//! Listings and plans are complete and ordered at every page size.

use super::*;

#[test]
fn pages_span_shards_and_policies_in_key_order() {
    run(async |test| {
        // The policies' ids are in the opposite order of their prefixes.
        test.enable("b", 3).await;
        test.enable("a", 3).await;
        let keys = ["a", "a\0", "a1", "a10", "a2", "aé", "b", "b1"];
        for value in ["1", "2", "3", "4"] {
            for key in keys {
                test.put(key, value).await;
            }
        }

        let all = test.list(json!({"prefix": ""})).await;
        assert_eq!(column(&all, "key"), keys.map(|key| [key; 3].join(" ")).join(" "));
        assert_eq!(column(&all, "value"), ["4 3 2"; 8].join(" "));
        assert_eq!(all[0]["previousVersion"], all[1]["version"]);
        assert_eq!([&all[1]["truncated"], &all[2]["truncated"]], [false, true]);
        for limit in [1, 2, 3, 7] {
            assert_eq!(test.list(json!({"prefix": "", "limit": limit})).await, all);
            assert_eq!(test.list(json!({"prefix": "a1", "limit": limit})).await, all[6..12]);
            assert_eq!(test.list(json!({"key": "a1", "limit": limit})).await, all[6..9]);
        }

        let time = test.pause().await;
        test.ok("DeleteRange", json!({"prefix": "b"})).await;
        test.put("b", "5").await;
        let recent = test.list(json!({"prefix": "", "sinceMs": time, "omitValues": true})).await;
        assert_eq!([column(&recent, "key"), column(&recent, "value")], ["b b b1", "- - -"]);
        assert_eq!([&recent[0]["deleted"], &recent[1]["deleted"]], [false, true]);
        assert_eq!(test.list(json!({"prefix": "", "deletedOnly": true})).await, recent[2..]);

        let first = test.ok("ListVersions", json!({"prefix": "a", "limit": 1})).await;
        for (request, reason) in [
            (json!({"key": "a", "pageToken": first["nextPageToken"]}), Reason::InvalidPageToken),
            (json!({"key": "a", "prefix": "a"}), Reason::InvalidRequest),
            (json!({}), Reason::InvalidRequest),
            (json!({"key": "a", "limit": 0}), Reason::InvalidLimit),
            (json!({"key": "a", "limit": 1_001}), Reason::InvalidLimit),
            (json!({"prefix": "c"}), Reason::FailedPrecondition),
        ] {
            test.fails("ListVersions", request, reason).await;
        }
    });
}

#[test]
fn plan_returns_a_prefix_to_a_time_and_names_what_it_cannot_restore() {
    run(async |test| {
        for name in
            ["changed", "deleted", "expiring", "leased", "rewritten", "trimmed", "untouched"]
        {
            test.put(&format!("c/{name}"), "1").await;
        }
        let before_policy = test.pause().await;
        test.enable("c/", 2).await;
        let time = test.pause().await;

        let lease = test.ok("GrantLease", json!({"ttl": 600})).await["id"].take();
        test.ok("Put", json!({"key": "c/leased", "value": "2", "lease": lease})).await;
        for key in ["c/changed", "c/created", "c/transient", "c/trimmed", "c/trimmed"] {
            test.put(key, "2").await;
        }
        test.put("c/rewritten", "1").await;
        test.ok("Put", json!({"key": "c/expiring", "value": "1", "ttl": 600})).await;
        for key in ["c/deleted", "c/transient"] {
            test.ok("Delete", json!({"key": key})).await;
        }

        let plan = test.ok("PlanRollback", json!({"prefix": "c/", "timeMs": time})).await;
        let steps = plan["steps"].as_array().expect("a list");
        assert_eq!(column(steps, "key"), "c/changed c/created c/deleted c/expiring");
        assert_eq!(plan["unreachableKeys"], json!(["c/trimmed"]));
        assert_eq!(plan["leasedKeys"], json!(["c/leased"]));

        test.ok("Rollback", json!({"steps": steps})).await;
        assert_eq!(test.get("c/changed").await["value"], "1");
        assert_eq!(test.get("c/deleted").await["value"], "1");
        assert_eq!(test.get("c/expiring").await["ttl"], Value::Null);
        test.fails("Get", json!({"key": "c/created"}), Reason::KeyNotFound).await;

        let early = json!({"prefix": "c/", "timeMs": before_policy});
        let error = test.fails("PlanRollback", early, Reason::FailedPrecondition).await;
        assert!(error.message().contains("the earliest possible time is"), "{error}");
        let wide = json!({"prefix": "c", "timeMs": time});
        test.fails("PlanRollback", wide, Reason::FailedPrecondition).await;
    });
}

#[test]
fn page_of_a_plan_is_as_large_as_one_transaction() {
    run(async |test| {
        let store = async |numbers: std::ops::Range<u32>| {
            let entries: serde_json::Map<_, _> =
                numbers.map(|number| (format!("c/{number:05}"), "1".into())).collect();
            test.ok("BatchPut", json!({"entries": entries})).await;
        };
        test.enable("c/", 2).await;
        let plan = json!({"prefix": "c/", "timeMs": test.pause().await});

        store(0..1_500).await;
        let [page] = &test.pages("PlanRollback", plan.clone()).await[..] else { panic!("several") };
        test.put("c/01499", "2").await;
        test.fails("Rollback", json!({"steps": page["steps"]}), Reason::VersionMismatch).await;
        assert_eq!(test.get("c/00000").await["value"], "1");

        store(1_500..10_001).await;
        let pages = test.pages("PlanRollback", plan).await;
        let steps: Vec<_> = pages.iter().map(|it| it["steps"].as_array().map(Vec::len)).collect();
        assert_eq!(steps, [Some(10_000), Some(1)]);
    });
}
