//! The conditions, lifetimes and retries of rollbacks.

use super::*;

fn step(key: &str, to_version: &Value, if_version: &Value) -> Value {
    json!({"key": key, "toVersion": to_version, "ifVersion": if_version})
}

#[test]
fn retry_returns_the_original_result_after_the_version_is_gone() {
    run(async |test| {
        for count in [1, 8] {
            test.enable("c/", 2).await;
            let mut steps = Vec::new();
            for number in (0..count).rev() {
                let key = format!("c/{number}");
                let old = test.put(&key, &number.to_string()).await;
                steps.push(step(&key, &old, &test.put(&key, "null").await));
            }

            let request = json!({"steps": steps, "requestId": count.to_string()});
            let original = test.ok("Rollback", request.clone()).await;
            let error = test.fails("Rollback", json!({"steps": steps}), Reason::KeyNotFound).await;
            assert!(error.message().contains("it has only"), "{error}");
            for _ in 0..3 {
                assert_eq!(test.ok("Rollback", request.clone()).await, original);
            }

            test.ok("DisableHistory", json!({"prefix": "c/"})).await;
            assert_eq!(test.ok("Rollback", request.clone()).await, original);
            let current = test.get("c/0").await;
            assert_eq!(current["value"], "0");
            assert_eq!(current["version"], original["versions"][count - 1]);

            let mut different = request;
            different["steps"][0]["ttl"] = json!(0);
            test.fails("Rollback", different, Reason::InvalidRequestId).await;
        }
    });
}

#[test]
fn rejection_prevents_a_delayed_attempt() {
    run(async |test| {
        let version = test.put("c/1", "1").await;
        let request = json!({"steps": [step("c/1", &json!(0), &version)], "requestId": "r"});
        test.fails("Rollback", request.clone(), Reason::FailedPrecondition).await;

        test.enable("c/", 2).await;
        test.fails("Rollback", request, Reason::FailedPrecondition).await;
        assert_eq!(test.get("c/1").await["version"], version);
    });
}

#[test]
fn unseen_change_or_invalid_step_changes_no_key() {
    run(async |test| {
        test.enable("c/", 9).await;
        let mut steps = Vec::new();
        for key in ["c/1", "c/2", "c/3", "c/4"] {
            let old = test.put(key, "1").await;
            steps.push(step(key, &old, &test.put(key, "2").await));
        }
        let unseen = test.put("c/3", "3").await;
        let before = test.list(json!({"prefix": "c/"})).await;

        let error = test.fails("Rollback", json!({"steps": steps}), Reason::VersionMismatch).await;
        let expected = format!(r#""c/3": the key has version {}"#, unseen.as_str().expect("text"));
        assert!(error.message().contains(&expected), "{error}");

        for (steps, reason) in [
            (json!([]), Reason::InvalidRequest),
            (json!([steps[0], steps[0]]), Reason::InvalidRequest),
            (json!([{"key": "c/3", "ifVersion": unseen}]), Reason::InvalidVersion),
            (json!([{"key": "c/3", "toVersion": 0}]), Reason::InvalidVersion),
            (
                json!([{"key": "c/3", "toVersion": 0, "ifVersion": unseen, "ttl": 1}]),
                Reason::InvalidRequest,
            ),
        ] {
            test.fails("Rollback", json!({"steps": steps}), reason).await;
        }
        assert_eq!(test.list(json!({"prefix": "c/"})).await, before);
    });
}

#[test]
fn expired_value_returns_byte_for_byte_with_a_new_ttl() {
    run(async |test| {
        test.enable("c/", 9).await;
        for (kind, content) in
            [("value", " {\"a\": 1.0e0,\r\n\"a\": 2}\n"), ("raw", "AP8="), ("raw", "")]
        {
            let old = test.ok("Put", json!({"key": "c/1", kind: content, "ttl": 5})).await;
            let old = &old["version"];
            test.pause().await;

            let past = test.ok("GetVersion", json!({"key": "c/1", "version": old})).await;
            assert_eq!(past["version"][kind], content);
            let request = json!({"steps": [step("c/1", old, &json!(0))], "comment": "undo"});
            test.ok("Rollback", request).await;

            let current = test.get("c/1").await;
            assert_eq!(current[kind], content);
            assert_eq!(current["ttl"], 5);

            let versions = test.list(json!({"key": "c/1"})).await;
            assert_eq!(column(&versions[..3], "operation"), "ROLLBACK EXPIRE PUT");
            assert_eq!(column(&versions[..3], "user"), "ada  ada");
            assert_eq!(versions[0]["comment"], "undo");
            assert_eq!(versions[0]["restoredVersion"], *old);
        }
    });
}

#[test]
fn leased_version_needs_its_lease_or_a_ttl() {
    run(async |test| {
        test.enable("c/", 9).await;
        let lease = test.ok("GrantLease", json!({"ttl": 600})).await["id"].take();
        let put = |value| json!({"key": "c/1", "value": value, "lease": lease});
        let old = test.ok("Put", put("1")).await["version"].take();
        let new = test.ok("Put", put("2")).await["version"].take();

        let stale = json!({"steps": [step("c/1", &old, &old)]});
        test.fails("Rollback", stale, Reason::VersionMismatch).await;
        let request = json!({"steps": [step("c/1", &old, &new)], "requestId": "r"});
        let original = test.ok("Rollback", request.clone()).await;
        assert_eq!(test.get("c/1").await["lease"], lease);

        // A touch detaches the key, and keeps its version.
        test.ok("Touch", json!({"key": "c/1"})).await;
        assert_eq!(test.ok("Rollback", request).await, original);
        let mut step = step("c/1", &new, &original["versions"][0]);
        test.fails("Rollback", json!({"steps": [step]}), Reason::FailedPrecondition).await;

        for (ttl, expected) in [(60, json!(60)), (0, Value::Null)] {
            step["ttl"] = json!(ttl);
            test.ok("Rollback", json!({"steps": [step]})).await;

            let mut current = test.get("c/1").await;
            assert_eq!([&current["ttl"], &current["lease"]], [&expected, &Value::Null]);
            step["ifVersion"] = current["version"].take();
        }
    });
}
