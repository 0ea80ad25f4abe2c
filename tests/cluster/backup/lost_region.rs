//! The runbook for two regions in docs/regions.md: the cluster is destroyed during cross-shard
//! transfers, shortly after a token was revoked, and the newest restore point is restored.

use kvstore_net::proto::admin::ListShardsRequest;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::site::{Site, until};
use super::undo::{Transfers, json_lines, next_point, transfer};
use crate::support::process::Process;
use crate::support::scenario::TURN;

/// Takes a lock, and returns its fencing token.
fn fencing_token(site: &Site) -> u64 {
    let token = site.run("app", "lock bank/lock -- printenv KVSTORE_LOCK_TOKEN");
    token.trim().parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn restore_point_has_the_revocations_and_the_total_of_a_lost_cluster() {
    let _turn = TURN.lock().await;
    let mut site = Site::new();
    site.start().await;
    let admin = site.client("admin", 0);
    until("the initial shard is split", async || {
        admin.list_shards(ListShardsRequest {}).await.is_ok_and(|it| it.shards.len() == 8)
    })
    .await;

    site.run("admin", "role set app --read bank/ --write bank/");
    site.run("admin", "user set leaked --role app");
    site.run("admin", "token create leaked --out security/leaked");
    site.run("admin", "backup schedule --every 7d --continuous 1h --point-every 1s");
    next_point(&site).await;

    // No key changes, so only the users can cause these points.
    site.run("leaked", "whoami");
    let token = json_lines(&site.run("admin", "token list -o json")).remove(0);
    let revoked = format!("token revoke {}", token["id"].as_str().expect("an id"));
    let before = next_point_after(&site, "user set app --role app").await;
    next_point_after(&site, &revoked).await;
    site.run("admin", "token create app --out security/app");

    let transfers = Transfers::default();
    let load = transfer(site.client("app", 0), transfers.clone());
    let load = AbortOnDropHandle::new(tokio::spawn(load));
    next_point(&site).await;
    next_point(&site).await;
    let old_token = fencing_token(&site);

    site.nodes.iter_mut().for_each(Process::kill);
    drop(load);
    site.nodes.iter().for_each(Process::wipe);
    site.start().await;
    site.run("admin", "backup restore scheduled --with users,schedule");

    let error = site.try_run("leaked", "whoami").expect_err("the token was revoked");
    assert!(error.contains("BAD_CREDENTIAL"), "{error}");
    let balances = json_lines(&site.run("app", "scan --prefix bank/account/"));
    let total: i64 = balances.iter().map(|it| it["value"].as_i64().expect("a number")).sum();
    assert!(!balances.is_empty() && total == 0, "{total} in {} accounts", balances.len());
    assert!(fencing_token(&site) > old_token);

    // An earlier point has the users of its own time, but its token stays revoked unless requested.
    let cluster = json_lines(&site.run("admin", "backup list scheduled -o json")).remove(0);
    let cluster = cluster["cluster"].as_str().expect("an id");
    let restore =
        format!("backup restore scheduled --at {before} --cluster {cluster} --only users");
    let report = json_lines(&site.run("admin", &format!("{restore} -o json"))).remove(0);
    assert_eq!(report["restored"], json!(["users"]));
    site.try_run("leaked", "whoami").expect_err("the token was revoked after the point");
    site.run("admin", &format!("{restore} --ignore-revocations"));
    site.run("leaked", "whoami");
}

/// Runs a command, and returns the time of the restore point that follows it.
async fn next_point_after(site: &Site, command: &str) -> String {
    let newest = || {
        let mut windows = json_lines(&site.run("admin", "backup list scheduled --windows -o json"));
        windows.pop().and_then(|window| window["lastMs"].as_u64()).expect("a window")
    };
    let previous = newest();
    site.run("admin", command);

    until("a restore point is written", async || newest() > previous).await;
    let time = jiff::Timestamp::from_millisecond(newest().try_into().expect("a recent time"));
    time.expect("a valid time").to_string()
}
