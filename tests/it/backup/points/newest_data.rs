//! A restore returns the newest archived data by default.

use std::fs;

use super::{Archived, cli, contents, files, json_lines, warned};
use crate::support::node::{TestNode, eventually};

/// Returns the options of the manual's command for a lost cluster.
fn recipe() -> &'static str {
    let manual = include_str!("../../../../docs/backups.md");
    let (_, section) = manual.split_once("## Restore a cluster").expect("the section");
    let (_, command) = section.split_once("kvstore backup restore backups ").expect("the command");
    command.split_once(" --endpoint").expect("an endpoint").0
}

/// Returns the name of the backup on which the latest point is based.
fn latest_base(archived: &Archived) -> String {
    let options = "--at latest --all --existing keep --dry-run -o json";
    let (report, _) = warned(archived.backup(&archived.node, "restore", options));
    json_lines(&report)[0]["name"].as_str().expect("a name").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recipe_for_a_lost_cluster_restores_the_writes_before_a_shutdown_and_resumes_backups() {
    let mut archived = Archived::start().await;
    // Only the final point can have the next write.
    cli(&archived.node, "backup schedule --continuous 1h --point-every 5m").done();
    cli(&archived.node, "put user/last 2").done();
    let expected = contents(&archived.node);
    archived.node.stop().await;

    let path = archived.directory.path().display();
    let node = TestNode::with(&[
        &format!("kvstore.backup.url={path}/target"),
        &format!("kvstore.backup.key-file={path}/key"),
    ])
    .await;
    let plain = TestNode::start().await;
    warned(archived.backup(&plain, "restore", ""));
    assert_eq!(contents(&plain), expected);

    warned(archived.backup(&node, "restore", recipe()));
    assert_eq!(contents(&node), expected);
    assert!(cli(&node, "backup schedule").done().contains("a restore point every"));

    let clusters = || {
        let backups = json_lines(&warned(archived.backup(&node, "list", "-o json")).0);
        backups
            .iter()
            .map(|it| it["cluster"].as_str().expect("an id").to_owned())
            .collect::<Vec<_>>()
    };
    eventually("the new cluster has a backup", || async {
        clusters().windows(2).any(|pair| pair[0] != pair[1])
    })
    .await;

    let options = "--newest --all --existing keep --dry-run";
    assert!(archived.backup(&node, "restore", options).failed(1).contains("--cluster"));
    warned(archived.backup(&node, "restore", &format!("{options} --cluster {}", clusters()[0])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_after_the_last_point_is_the_newest_data() {
    let mut archived = Archived::start().await;
    cli(&archived.node, "backup schedule --every 0").done();
    // The restart ends a round that may be running.
    archived.node.stop().await;
    archived.node.open().await;
    let node = &archived.node;
    cli(node, "put user/last 2").done();
    archived.backup(node, "create", "--name manual").done();

    let (_, warning) =
        warned(archived.backup(node, "restore", "--at latest --prefix user/ --to a/"));
    assert!(warning.contains("replace --at latest with --newest"), "{warning}");
    assert_eq!(cli(node, "get a/last").code, 3);

    warned(archived.backup(node, "restore", "--newest --prefix user/ --to b/"));
    assert_eq!(cli(node, "get b/last").done(), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_base_is_replaced_by_the_previous_base() {
    let mut archived = Archived::start().await;
    // This also waits for the backups that the archiver has started.
    warned(cli(&archived.node, "backup schedule --now"));
    cli(&archived.node, "put user/between 2").done();
    cli(&archived.node, "delete user/in-base").done();
    archived.point().await;
    let first = latest_base(&archived);

    warned(cli(&archived.node, "backup schedule --now"));
    eventually("the points have a new base", || async {
        cli(&archived.node, "put user/last 3").done();
        latest_base(&archived) != first
    })
    .await;
    let second = latest_base(&archived);
    let expected = contents(&archived.node);
    archived.node.stop().await;

    let manifests = files(archived.directory.path(), "json");
    let manifest =
        manifests.iter().find(|it| it.ends_with(format!("{second}.json"))).expect("found");
    let assert_restored = async || {
        let node = TestNode::start().await;
        let (_, warning) = warned(archived.backup(&node, "restore", "--newest"));
        assert!(warning.contains("restored from the earlier backup"), "{warning}");
        assert_eq!(contents(&node), expected);
    };

    fs::remove_dir_all(manifest.with_extension("")).expect("removed");
    assert_restored().await;
    fs::write(manifest, "corrupt").expect("written");
    assert_restored().await;
    fs::remove_file(manifest).expect("removed");
    assert_restored().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_for_a_missing_segment_heals_the_chain_of_an_idle_cluster() {
    let archived = Archived::start().await;
    let node = &archived.node;
    warned(cli(node, "backup schedule --now"));
    cli(node, "put user/last 2").done();
    archived.point().await;

    for segment in files(archived.directory.path(), "seg") {
        fs::remove_file(segment).expect("removed");
    }
    let restore = || archived.backup(node, "restore", "--at latest --prefix user/ --to old/");
    assert!(restore().failed(1).contains("CORRUPTION"));

    let error = archived.backup(node, "verify", "").err;
    let (_, advice) = error.rsplit_once("`kvstore ").expect("a command");
    warned(cli(node, advice.split_once('`').expect("its end").0));

    eventually("the latest point is restorable", || async { restore().code == 0 }).await;
    assert_eq!(cli(node, "get old/last").done(), "2");
}
