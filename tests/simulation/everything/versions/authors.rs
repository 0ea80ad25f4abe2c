//! Every kind of write carries its user and its comment to every shard.

use super::*;

#[test]
fn all_writes_record_their_user_and_comment() {
    run(async |test| {
        test.enable("c/", 20).await;
        let keys: Vec<_> = (0..12).map(|number| format!("c/{number}")).collect();
        let entries: Value = keys.iter().map(|key| (key.clone(), "1")).collect();
        let adds: Vec<_> = keys.iter().map(|key| json!({"add": {"key": key, "by": 1}})).collect();
        let lease = test.ok("GrantLease", json!({"ttl": 600})).await["id"].take();

        test.ok("BatchPut", json!({"entries": entries, "comment": "a"})).await;
        test.ok("BatchPut", json!({"entries": entries, "perShard": true, "comment": "b"})).await;
        test.ok("Txn", json!({"operations": adds, "comment": "c"})).await;
        test.ok("DeleteRange", json!({"prefix": "c", "comment": "d"})).await;
        for key in &keys {
            test.ok("Put", json!({"key": key, "value": "{}", "comment": "e"})).await;
            test.ok("Touch", json!({"key": key, "ttl": 600})).await;
            test.ok("Patch", json!({"key": key, "merge": "[]", "comment": "f"})).await;
            test.ok("Delete", json!({"key": key, "comment": "g"})).await;
            test.ok("Put", json!({"key": key, "value": "1", "lease": lease, "comment": "h"})).await;
        }
        test.ok("RevokeLease", json!({"id": lease})).await;

        for key in &keys {
            let versions = test.list(json!({"key": key})).await;
            let operations = "LEASE_END PUT DELETE PATCH PUT DELETE ADD PUT PUT";
            assert_eq!(column(&versions, "operation"), operations);
            assert_eq!(column(&versions, "comment"), " h g f e d c b a");
            assert_eq!(column(&versions, "user"), ["ada"; 9].join(" "));
        }
    });
}

#[test]
fn comment_that_would_be_lost_rejects_the_write() {
    run(async |test| {
        test.enable("c/", 20).await;
        let version = test.put("x", "1").await;

        for (rpc, mut request) in [
            ("Put", json!({"key": "x", "value": "2"})),
            ("Put", json!({"key": "x", "value": "2", "keepTtl": true})),
            ("Patch", json!({"key": "x", "merge": "2"})),
            ("Delete", json!({"key": "x"})),
            ("BatchPut", json!({"entries": {"x": "2"}})),
            ("DeleteRange", json!({"startKey": "c0", "all": true})),
            ("DeleteRange", json!({"endKey": "c/", "all": true})),
            ("Txn", json!({"operations": [{"delete": {"key": "x"}}, {"touch": {"key": "c/1"}}]})),
        ] {
            request["comment"] = json!("why");
            test.fails(rpc, request, Reason::FailedPrecondition).await;
        }
        assert_eq!(test.get("x").await["version"], version);

        let batch =
            |bytes| json!({"entries": {"x": "2", "c/1": "2"}, "comment": "c".repeat(bytes)});
        test.fails("BatchPut", batch(0), Reason::InvalidRequest).await;
        test.fails("BatchPut", batch(257), Reason::InvalidRequest).await;
        test.ok("BatchPut", batch(256)).await;
    });
}

#[test]
fn open_cluster_attributes_writes_only_while_it_has_a_policy() {
    run(async |test| {
        let deployment = test.client.deployment;
        let api = deployment.services(deployment.cluster.present()[0]).api;
        let is_attributed = |caller| api.attribution(caller).expect("a known version").is_some();
        let open = Caller::OPEN;
        assert!(!is_attributed(&open));
        assert!(is_attributed(&test.client.caller), "a shard may already know a policy");

        test.enable("c/", 20).await;
        test.pause().await;
        assert!(is_attributed(&open));

        test.ok("DisableHistory", json!({"prefix": "c/"})).await;
        test.pause().await;
        assert!(!is_attributed(&open));
    });
}
