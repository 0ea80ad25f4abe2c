//! The backup command that an error or a warning suggests ends the problem.

use super::{Host, quoted};
use crate::support::node::eventually;

const NEW_DIRECTORY: &str = "kvstore.storage.data-dir=new";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_that_a_restore_left_out_are_added() {
    let mut host = Host::with_points().await;
    host.restart(&[NEW_DIRECTORY, "kvstore.watch.history-time=0"]);

    let warnings = host.shell("kvstore backup restore TARGET --newest").err;
    host.succeed(quoted(&warnings, "--only users"));

    // Continuous backup is rejected until the node has a change log.
    let warning = host.shell(quoted(&warnings, "--only schedule")).err;
    host.node.take().expect("a running node").stop();
    host.restart(&[NEW_DIRECTORY]);
    host.succeed(quoted(&warning, "--continuous"));

    host.assert_recovered().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newest_data_is_selected_in_a_shared_target() {
    let mut host = Host::with_points().await;
    let cluster = host.archived_clusters().remove(0);
    host.restart(&[NEW_DIRECTORY]);
    host.succeed("kvstore backup create TARGET");

    let restore = "kvstore backup restore TARGET --with users,schedule";
    let error = host.shell(restore).failed(1);
    let list = host.succeed(quoted(&error, "backup list"));
    let id = list.split_whitespace().rfind(|word| cluster.starts_with(word) && word.len() >= 8);

    assert!(error.contains("select one with --cluster"), "{error}");
    host.succeed(&format!("{restore} --cluster {}", id.expect("the list shows the id")));
    host.assert_recovered().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_schedule_and_restore_points_are_enabled() {
    let host = Host::start(&[]);
    host.succeed("kvstore put k 1; kvstore backup create TARGET");

    let error = host.shell("kvstore backup restore TARGET --only schedule").failed(1);
    host.succeed(quoted(&error, "backup schedule"));
    assert!(host.succeed("kvstore backup schedule").contains("a backup every"));
    host.succeed("kvstore backup schedule --every 0");

    let restore = "kvstore backup restore TARGET --at latest --prefix k --to restored";
    let error = host.shell(restore).failed(1);
    let enable = quoted(&error, "--continuous");

    let error = host.shell(enable).failed(1);
    assert!(error.contains("add --every"), "{error}");
    host.succeed(&format!("{enable} --every 7d --point-every 5s"));

    eventually("a point is restorable", || async { host.shell(restore).code == 0 }).await;
    assert_eq!(host.succeed("kvstore get restored"), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_table_that_verify_names_is_replaced() {
    let host = Host::start(&[]);
    host.succeed("kvstore put k 1; kvstore backup create TARGET");

    let table = host.path(host.succeed("echo TARGET/tables/*/*.sst").trim());
    let mut content = std::fs::read(&table).expect("exactly one table");
    content[0] ^= 1;
    std::fs::write(table, content).expect("written");

    let verify = "kvstore backup verify TARGET --deep";
    let error = host.shell(verify).err;
    assert!(error.contains("remove the corrupt files and create a new backup"), "{error}");

    let named = error.split([' ', ':']).find(|word| word.contains("TARGET/tables/"));
    std::fs::remove_file(host.path(named.expect("a file name"))).expect("removed");
    host.succeed("kvstore backup create TARGET");
    host.succeed(verify);
}
