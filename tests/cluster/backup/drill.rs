//! A disaster recovery drill on five nodes that require TLS and authentication: back up under load
//! with a node down, destroy the cluster, restore it with its users, and check keys and watchers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kvstore_net::Client;
use kvstore_net::proto::admin::ListShardsRequest;
use kvstore_net::proto::v1::{PutRequest, WatchRequest, item, put_request};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::site::{NODES, Site, until};
use crate::support::operator::POLL_INTERVAL;
use crate::support::process::Process;
use crate::support::scenario::TURN;
use crate::watch::mirror::read;

const WRITERS: usize = 3;

/// The version and value of each key.
type Documents = BTreeMap<String, (u64, String)>;

/// Writes numbered keys one after another, and counts the acknowledged writes.
async fn write(client: Client, writer: usize, acknowledged: Arc<AtomicUsize>) {
    loop {
        let number = acknowledged.load(Ordering::SeqCst);
        let put = PutRequest {
            key: format!("app/{writer}/{number:09}"),
            content: Some(put_request::Content::Value(number.to_string())),
            request_id: Some(format!("{writer}-{number}")),
            ..PutRequest::default()
        };
        if client.put(put).await.is_ok() {
            acknowledged.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Waits until every writer has made 20 more writes, and returns their totals.
async fn more_writes(counters: &[Arc<AtomicUsize>; WRITERS]) -> [usize; WRITERS] {
    let totals = || counters.each_ref().map(|counter| counter.load(Ordering::SeqCst));
    let before = totals();
    until("writes succeed", async || {
        totals().iter().zip(before).all(|(now, then)| *now >= then + 20)
    })
    .await;
    totals()
}

/// A watcher's copy of the keys.
#[derive(Default)]
struct Mirror {
    documents: Documents,
    resets: usize,
}

/// Maintains `mirror` as an application would, resuming from the last token after every error.
async fn watch(client: Client, mirror: Arc<Mutex<Mirror>>) {
    let prefixes = vec!["app/".to_owned()];
    let mut request = WatchRequest { prefixes, state: true, ..WatchRequest::default() };
    loop {
        let mut watch = client.watch(request.clone());
        let failure = loop {
            let message = match watch.next().await {
                Ok(message) => message,
                Err(failure) => break failure,
            };
            let mut mirror = mirror.lock();
            if message.reset {
                mirror.documents.clear();
                mirror.resets += 1;
                (request.token, request.state) = (String::new(), true);
            }
            for item in message.events.into_iter().filter_map(|event| event.item) {
                let Some(item::Content::Value(value)) = item.content else { panic!("no value") };
                mirror.documents.insert(item.key, (item.version, value));
            }
            if !message.token.is_empty() {
                (request.token, request.state) = (message.token, false);
            }
        };
        assert_ne!(failure.reason, "INVALID_TOKEN", "{failure}");
        tokio::time::sleep(4 * POLL_INTERVAL).await;
    }
}

/// Waits until all mirrors equal the store, and returns its documents.
async fn mirrored(client: &Client, mirrors: &[Arc<Mutex<Mirror>>]) -> Documents {
    until("all mirrors equal the store", async || {
        let (stored, _) = read(client).await;
        mirrors.iter().all(|mirror| mirror.lock().documents == stored)
    })
    .await;
    mirrors[0].lock().documents.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn destroyed_secured_cluster_is_restored_with_its_users_keys_and_watchers() {
    let _turn = TURN.lock().await;
    let mut site = Site::new();
    site.start().await;
    let admin = site.client("admin", 0);
    until("the initial shard is split", async || {
        admin.list_shards(ListShardsRequest {}).await.is_ok_and(|it| it.shards.len() == 8)
    })
    .await;
    site.run("admin", "role set app --read app/ --write app/");
    for (user, role) in [("app", "app"), ("ops", "admin")] {
        site.run("admin", &format!("user set {user} --role {role}"));
        site.run("admin", &format!("token create {user} --out security/{user}"));
    }
    site.run("ops", "backup schedule --every 7d --keep-weekly 4");
    site.run("ops", "user disable admin");
    let metadata = site.metadata();

    let mirrors: [Arc<Mutex<Mirror>>; NODES] = Default::default();
    let watcher =
        |node: usize| tokio::spawn(watch(site.client("app", node), Arc::clone(&mirrors[node])));
    let _watchers: Vec<_> = (0..NODES).map(watcher).map(AbortOnDropHandle::new).collect();
    let counters: [Arc<AtomicUsize>; WRITERS] = Default::default();
    let writer =
        |id: usize| tokio::spawn(write(site.client("app", id), id, Arc::clone(&counters[id])));
    let writers: Vec<_> = (0..WRITERS).map(writer).map(AbortOnDropHandle::new).collect();
    more_writes(&counters).await;

    site.nodes[2].kill();
    let acknowledged = more_writes(&counters).await;
    site.run("ops", "backup create backups");
    // The watchers see these writes, but the restore loses them.
    more_writes(&counters).await;
    drop(writers);
    let original = mirrored(&site.client("ops", 0), &mirrors).await;
    let resets = mirrors.each_ref().map(|mirror| mirror.lock().resets);

    site.nodes.iter_mut().filter(|node| node.is_running()).for_each(Process::kill);
    site.nodes.iter().for_each(Process::wipe);
    site.start().await;
    site.try_run("ops", "whoami").expect_err("the new cluster has no tokens");
    // The restore waits for the split of the new cluster, and disables the user who runs it.
    let report = site.run("admin", "backup restore backups --with users,schedule -o json");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    assert_eq!(report["restored"], json!(["users", "schedule"]));
    assert_eq!(report["leftOut"], json!([]));

    until("the metadata is back", async || site.metadata() == metadata).await;
    for (user, reason) in [("admin", "BAD_CREDENTIAL"), ("app", "NOT_ALLOWED")] {
        let error = site.try_run(user, "put other 1").expect_err("not permitted");
        assert!(error.contains(reason), "{user}: {error}");
    }
    let restored = mirrored(&site.client("ops", 0), &mirrors).await;
    assert_eq!(report["keys"], restored.len());
    for (writer, acknowledged) in acknowledged.into_iter().enumerate() {
        let keys = format!("app/{writer}/")..format!("app/{writer}0");
        let [restored, original] =
            [&restored, &original].map(|all| all.range(keys.clone()).collect::<Vec<_>>());
        assert!((acknowledged..original.len()).contains(&restored.len()), "writer {writer}");
        // A consistent backup contains a prefix of each writer's writes, with their versions.
        assert!(original.starts_with(&restored), "the keys of writer {writer} differ");
    }
    for (mirror, before) in mirrors.iter().zip(resets) {
        assert!(mirror.lock().resets > before, "a watcher was not reset");
    }
    site.run("app", "put app/new 1");
    assert!(mirrored(&site.client("ops", 0), &mirrors).await.contains_key("app/new"));
}
