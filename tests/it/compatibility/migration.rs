//! Tests the migration of clusters below version 7, with the fixtures of `released_data`.

use std::path::Path;

use kvstore_net::proto::v1::Consistency;

use super::released_data::{Node, RELEASES, contents, start_member, stored, unpacked};
use crate::harness::ports::free_port;
use crate::support::cli::{program, run};
use crate::support::node::eventually;

const MIGRATED: &str = r#""cluster-version":7"#;
const OUTDATED: &str = r#""outdated-members":true"#;

/// The releases before 0.7.0.
const OLD_RELEASES: &[&str] = RELEASES.split_at(6).0;

fn identity(data: &Path) -> String {
    std::fs::read_to_string(data.join("identity.json")).expect("a text")
}

#[tokio::test]
async fn standalone_node_migrates_before_it_serves() {
    for release in OLD_RELEASES {
        let directory = unpacked(&format!("{release}-alone.tar.gz"));
        let data = directory.path().join("alone");
        assert!(!identity(&data).contains(MIGRATED), "{release}");

        let mut node = Node::start(&data, free_port(), &["kvstore.node.id=alone".to_owned()]);
        node.documents().await;

        // A standalone node of 0.1.0 has no cluster state, so it becomes a new cluster.
        let expected = if *release == RELEASES[0] { r#""cluster-version":8"# } else { MIGRATED };
        assert!(identity(&data).contains(expected), "{release}: {}", identity(&data));
    }
}

#[tokio::test]
#[ignore = "long"]
async fn majority_migrates_and_a_late_member_catches_up() {
    for release in OLD_RELEASES {
        let directory = unpacked(&format!("{release}-cluster.tar.gz"));
        let ports = [(); 3].map(|()| free_port());
        let start = |index| start_member(directory.path(), ports, index);
        let has = |name: &str, field: &str| identity(&directory.path().join(name)).contains(field);

        // A minority serves nothing, and is killed while it waits.
        let first = start(0);
        eventually("the node rejects a read", || async {
            let read = first.range(Consistency::Stale).await;
            read.expect_err("its shards are closed").is::<tonic::Status>()
        })
        .await;
        drop(first);
        assert!(!has("n1", MIGRATED), "{release}");

        let mut majority = [start(0), start(1)];
        for node in &mut majority {
            assert_eq!(contents(node.documents().await), contents(stored(release)), "{release}");
        }
        assert!(has("n1", MIGRATED) && has("n1", OUTDATED), "{release}");

        let put = ["put", "after-migration", "1", "--endpoint", &majority[0].url()];
        eventually("a write", || async { run(program().args(put), b"").code == 0 }).await;
        let expected = majority[0].documents().await;

        let mut late = start(2);
        eventually("the late member migrates", || async { has("n3", MIGRATED) }).await;
        assert_eq!(late.documents().await, expected, "{release}");
        eventually("no member is outdated", || async { !has("n1", OUTDATED) }).await;
    }
}
