//! The manual's recovery recipes end with the newest archived data, and with backups running.

use std::fs;

use super::{Host, quoted};
use crate::support::node::eventually;
use crate::support::process::Program;

fn section(page: &'static str, heading: &str) -> &'static str {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect("the heading");
    rest.split_once("\n#").map_or(rest, |(section, _)| section)
}

fn salvage_recipe() -> &'static str {
    section(include_str!("../../../../docs/operations.md"), "Recovering without another replica")
}

/// Runs the code block of the salvage recipe that contains `part`, and then the import if the
/// recipe allows it.
fn salvage(host: &mut Host, part: &str) {
    let recipe = salvage_recipe();
    let export = host.shell(quoted(recipe, "engine dump"));
    assert_eq!(export.code, i32::from(export.err.contains("CORRUPTION")), "{}", export.err);

    for line in quoted(recipe, part).lines().skip(1) {
        if let Some(directory) = line.strip_prefix("kvstore serve --data-dir ") {
            host.restart(&[&format!("kvstore.storage.data-dir={directory}")]);
        } else {
            host.succeed(line);
        }
    }

    if !export.err.contains(quoted(recipe, "skipped")) {
        host.succeed(quoted(recipe, "kvstore batch"));
    }
}

/// Checks that the node fails to start, with an error that refers to the salvage recipe.
fn assert_needs_salvage(host: &Host) {
    let log = Program::try_start(host.directory.path(), &[]).err().expect("a file is corrupt");
    assert!(log.contains("kvstore engine dump (docs/operations.md"), "{log}");
}

fn corrupt_identity(host: &mut Host) {
    host.kill();
    for file in ["data/identity.json", "data/identity.json.copy"] {
        fs::write(host.path(file), "corrupt").expect("written");
    }
    assert_needs_salvage(host);
}

/// Without the log, the export has the state of the last flush, which is older than the points.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_of_a_corrupt_log_keeps_the_newer_restore_point() {
    let mut host = Host::with_points().await;
    host.kill();

    let path = host.path("data/raft/0000000001.wal");
    let mut log = fs::read(&path).expect("the first segment");
    let offset = log.windows(6).position(|bytes| bytes == b"user/1").expect("the first put");
    log[offset] ^= 1;
    fs::write(path, log).expect("written");
    assert_needs_salvage(&host);

    salvage(&mut host, "--with users");
    host.assert_recovered().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_adds_the_writes_after_the_last_restore_point() {
    let mut host = Host::with_points().await;
    host.succeed("kvstore backup schedule --continuous 0; kvstore put unarchived 3");
    corrupt_identity(&mut host);

    salvage(&mut host, "--with users");
    assert_eq!(host.succeed("kvstore get unarchived"), "3");
    host.assert_recovered().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_works_with_a_node_copy_and_without_a_backup() {
    for block in ["./backups/NAME", "backup create"] {
        let mut host = Host::start(&[]);
        host.succeed("kvstore put k 1; kvstore backup create --name NAME; kvstore put k 2");
        corrupt_identity(&mut host);

        salvage(&mut host, block);
        assert_eq!(host.succeed("kvstore get k"), "2");

        // The default interval between points would only slow the test down.
        let schedule = quoted(salvage_recipe(), "kvstore backup schedule");
        host.succeed(&format!("{schedule} --point-every 1s"));
        host.wait_until_archived().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_delete_is_undone_at_the_time_of_its_event() {
    let recipe = section(include_str!("../../../../docs/backups.md"), "Undo a mistake");
    let mut commands = recipe.lines().filter_map(|line| line.strip_prefix("$ "));

    let host = Host::with_points().await;
    host.succeed("kvstore delete --prefix user/ --yes");
    host.wait_until_archived().await;

    let list = commands.next().expect("the command that lists events");
    eventually("the delete is listed", || async { host.succeed(list).contains("user/") }).await;
    let events = host.succeed(list);

    for command in commands {
        host.succeed(&command.replace(timestamp(command), timestamp(&events)));
    }
    host.assert_recovered().await;
}

fn timestamp(text: &str) -> &str {
    text.split_whitespace().find(|word| word.ends_with('Z')).expect("a timestamp")
}
