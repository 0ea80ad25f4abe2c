//! `kvstore batch` stores different TTLs and raw values on multi-shard clusters.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

async fn imports_mixed_entries(setup: &Setup, keys: u64) {
    let _turn = TURN.lock().await;
    let cluster = Cluster::start(setup).await;
    let field = |number: u64| if number.is_multiple_of(2) { "raw" } else { "value" };
    let entry = |number: u64| json!({"key": format!("import/{number:04}"), field(number): "AP8=", "ttl": number * 1_000});
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, (1..=keys).map(entry).collect::<Value>().to_string()).expect("writable");
    let path = file.path().display().to_string();
    let stored = cluster.kvstore(&["batch", &path, "--timeout", "60s"]).await;
    assert_eq!(stored, Ok(format!("stored {keys} entries")));
    let scan = cluster
        .kvstore(&["scan", "--prefix", "import/", "--timeout", "60s"])
        .await
        .expect("a scan");
    assert_eq!(scan.lines().count() as u64, keys);
    for (number, line) in (1..).zip(scan.lines()) {
        let item: Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(item[field(number)], "AP8=");
        assert!(
            item["ttl"].as_u64().is_some_and(|ttl| ttl.abs_diff(number * 1_000) < 500),
            "{line}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn mixed_entries_are_imported_on_five_nodes() {
    imports_mixed_entries(&Setup::of(5), 2_500).await;
}
