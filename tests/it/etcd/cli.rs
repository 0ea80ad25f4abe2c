//! The commands that use etcdctl's notation, a key's history, and undoing a prefix delete.

use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
};
use serde_json::Value;

use super::support::{EtcdNode, all, bytes, delete, get, pairs, put};
use crate::support::cli::{Ended, kvstore};
use crate::support::node::TestNode;

fn cli(etcd: &EtcdNode, line: &str) -> Ended {
    kvstore(&etcd.node, &line.split(' ').collect::<Vec<_>>(), b"")
}

/// Returns the revisions that `etcd history` lists.
fn revisions(etcd: &EtcdNode, arguments: &str) -> Vec<u64> {
    let out = cli(etcd, &format!("etcd history -o json {arguments}")).out;
    let changes = serde_json::Deserializer::from_slice(out.as_ref()).into_iter::<Value>();
    changes.map(|it| it.expect("JSON")["revision"].as_u64().expect("a number")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_values_are_text_while_native_commands_are_unchanged() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    kv.put(put("größe/a", "sehr\ngroß")).await.expect("a put");
    kv.put(put(b"\xff\x1b", b"\0")).await.expect("a put");
    cli(&etcd, r#"etcd put größe/日本 {"n":1}"#).done();
    cli(&etcd, r#"etcd patch größe/日本 {"n":2}"#).done();
    cli(&etcd, "etcd put größe/b klein").done();

    let stored = kv.range(get("größe/b")).await.expect("a read").into_inner();
    assert_eq!(stored.kvs[0].value, "klein");
    for (line, expected) in [
        ("etcd get größe/a", "sehr\ngroß"),
        ("etcd range größe/ --end größe/c", "größe/a\tsehr\\ngroß\ngröße/b\tklein\n"),
        (r"etcd range \xff", "\\xff\\x1b\traw:AA==\n"),
        ("etcd ls --prefix größe --where n=2", "größe/日本\n"),
        ("etcd ls gr --delimiter ß", "größ\n"),
        ("etcd count größe/", "3\n"),
        ("etcd revision", "6\n"),
        ("range grÃ¶Ã\u{9f}e/b", "grÃ¶Ã\\u009fe/b\traw:a2xlaW4=\n"),
        ("count größe/", "0\n"),
    ] {
        assert_eq!(cli(&etcd, line).done(), expected, "{line}");
    }
    assert_eq!(cli(&etcd, "etcd scan").done(), cli(&etcd, "scan").done());
    assert!(cli(&etcd, "etcd get größer").failed(3).contains("größer"));
    assert!(!cli(&etcd, "etcd put --help").done().contains("--ttl"));

    cli(&etcd, "etcd index create n --prefix größe/ --fields n --segments 2 --delimiter /").done();
    assert!(cli(&etcd, "etcd index list").done().contains("größe/"));

    cli(&etcd, "etcd del --start g --end= --yes").failed(2);
    assert_eq!(cli(&etcd, "etcd del --prefix größe/ --yes").done(), "deleted 3 keys\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ordinary_cluster_rejects_the_commands() {
    let node = TestNode::start().await;
    let error = kvstore(&node, &["etcd", "put", "größe", "1"], b"").failed(1);
    assert!(error.contains("not in etcd mode"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_ids_are_hexadecimal() {
    let etcd = EtcdNode::start().await;
    let mut leases = LeaseClient::new(etcd.channel().await);

    for (id, text) in [(16, "0000000000000010"), (-5, "-000000000000005")] {
        leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.expect("a grant");
        cli(&etcd, &format!("etcd put tür zu --lease={text}")).done();

        assert!(cli(&etcd, "etcd lease list").done().contains(text));
        assert!(cli(&etcd, "etcd history tür").done().contains(text));
        assert!(cli(&etcd, &format!("etcd lease show -- {text}")).done().contains("tür"));
        assert_eq!(cli(&etcd, &format!("etcd lease revoke -- {text}")).done(), "revoked\n");
    }

    leases.lease_grant(LeaseGrantRequest { id: 26, ttl: 600 }).await.expect("a grant");
    cli(&etcd, "lease show 000000000000001a").done();
    cli(&etcd, "lease show 0000000000000026").done();
    assert!(cli(&etcd, "lease list").done().contains("\n26 "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_crosses_deletes_and_ends_at_the_compaction() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    kv.put(put("ä", "secret")).await.expect("a put");
    kv.delete_range(delete("ä", "")).await.expect("a delete");
    kv.put(put("ä", r#"{"a":"\",[","b":[]}"#)).await.expect("a put");
    kv.put(put("ä\0", "another key")).await.expect("a put");
    kv.put(put("ä", r#"{"a":"\",[","b":1.0}"#)).await.expect("a put");

    let text = cli(&etcd, "etcd history ä").done();
    let newest = r#"revision 6: updated, 20 B
@@ -1,4 +1,4 @@
 {
   "a": "\",[",
-  "b": []
+  "b": 1.0
 }
"#;
    assert!(text.starts_with(newest), "{text}");
    assert!(text.contains("revision 3: deleted\n@@ -1 +0,0 @@\n-secret\n"), "{text}");
    assert_eq!(revisions(&etcd, "ä --revision 5 --limit 2"), [4, 3]);

    for (revision, left) in [(2, &[6, 4, 3, 2][..]), (3, &[6, 4]), (5, &[6, 4]), (6, &[6])] {
        kv.compact(CompactionRequest { revision, physical: false }).await.expect("a compaction");
        assert_eq!(revisions(&etcd, "ä"), left);
    }
    assert_eq!(cli(&etcd, "etcd history ä --revision 2").code, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_history_is_read_in_pages() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    for number in 0..120 {
        let size = if number < 6 { 1 << 20 } else { 1 };
        kv.put(put("k", vec![0; size])).await.expect("a put");
    }

    let text = cli(&etcd, "etcd history k --limit 1000").done();
    let listed = text.lines().filter_map(|line| line.strip_prefix("revision ")?.split(':').next());
    assert!(listed.eq((2..122).rev().map(|revision: u64| revision.to_string())), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_of_a_delete_event_restores_its_keys() {
    let etcd = EtcdNode::start().await;
    let mut kv = etcd.kv().await;
    for key in ["größe/1".as_bytes(), b"a\xff1", b"\xff1", b"b"] {
        kv.put(put(key, "text")).await.expect("a put");
    }
    let before = pairs(&kv.range(all()).await.expect("a read").into_inner().kvs);
    let directory = tempfile::tempdir().expect("a directory");
    let target = directory.path().display();
    assert_eq!(cli(&etcd, &format!("backup create {target}")).code, 0);

    for (start, end, scope, option) in [
        ("größe/".as_bytes(), "größe0", r#"(prefix "größe/")"#, "--etcd-prefix=größe/"),
        (b"a\xff", "b", r#"(prefix "a\xff")"#, r"--etcd-prefix=a\xff"),
        (b"\xff", "\0", r#"(prefix "\xff")"#, r"--etcd-prefix=\xff"),
        (b"\0", "\0", r#"(all "true")"#, "--all"),
        (b"a", "c", "end \"c\"\n", "--all --existing=keep"),
    ] {
        let request = DeleteRangeRequest { key: bytes(start), ..delete("", end) };
        assert_ne!(kv.delete_range(request).await.expect("a delete").get_ref().deleted, 0);
        let events = cli(&etcd, "events --kind range_delete").done();
        assert!(events.contains(scope), "{events}");

        let restored = cli(&etcd, &format!("backup restore {target} {option}"));
        assert_eq!(restored.code, 0, "{}", restored.err);
        assert_eq!(pairs(&kv.range(all()).await.expect("a read").into_inner().kvs), before);
    }
}
