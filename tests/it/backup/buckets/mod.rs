//! Backups into buckets that fail, hang, archive or lock their objects, for all three clouds.
//!
//! Every process gets a loopback endpoint, and either credentials or a loopback metadata server.

mod mock;

use std::time::{Duration, Instant};

use futures::future::join_all;
use http::StatusCode;
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::Handle;

use self::mock::{Cloud, MockBucket, ReadFault};
use crate::support::cli::{Ended, program, run};
use crate::support::node::eventually;
use crate::support::process::{Program, serve};

const CLOUDS: [Cloud; 3] = [Cloud::S3, Cloud::Google, Cloud::Azure];

/// The clouds that have an unreadable storage class.
const ARCHIVING: [Cloud; 2] = [Cloud::S3, Cloud::Azure];

/// A node whose backup target is a mock bucket.
struct Site {
    bucket: MockBucket,
    node: Program,
    _directory: TempDir,
}

/// Runs `scenario` for all `clouds` concurrently, each on a thread named after its cloud.
async fn for_each(clouds: &[Cloud], scenario: fn(&Site)) {
    let buckets = join_all(clouds.iter().map(|cloud| MockBucket::start(*cloud))).await;
    let runtime = Handle::current();

    std::thread::scope(|scope| {
        for bucket in buckets {
            let thread = std::thread::Builder::new().name(format!("{:?}", bucket.cloud));
            let work = || {
                let _runtime = runtime.enter();
                scenario(&Site::start(bucket));
            };
            thread.spawn_scoped(scope, work).expect("a thread");
        }
    });
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    Handle::current().block_on(eventually(what, || std::future::ready(condition())));
}

impl Site {
    fn start(bucket: MockBucket) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let url = format!("kvstore.backup.url={}", bucket.url());
        let mut command = serve(directory.path(), &["kvstore.storage.engine=lsm", &url]);

        let node = Program::spawn(command.envs(bucket.variables())).expect("the node starts");
        Self { bucket, node, _directory: directory }
    }

    fn run(&self, line: &str) -> Ended {
        let line = line.replace("TARGET", self.bucket.url());
        let mut command = program();
        command.envs(self.bucket.variables()).env("KVSTORE_ENDPOINTS", &self.node.grpc);
        run(command.args(line.split(' ')), b"")
    }

    /// Returns the output of a command that must succeed, but may print messages.
    fn succeed(&self, line: &str) -> String {
        let ended = self.run(line);
        assert_eq!(ended.code, 0, "{line}: {}", ended.err);
        String::from_utf8(ended.out).expect("text")
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.succeed(&format!("{line} -o json"))).expect("JSON")
    }

    /// Creates the backups `old` and `new`, in which the key `k` has the values 1 and 2.
    fn create_backups(&self) {
        for (name, value) in [("old", 1), ("new", 2)] {
            self.succeed(&format!("put k {value}"));
            self.succeed(&format!("backup create TARGET --name {name}"));
        }
    }

    /// Restores the key `k` with the options `choice`, and returns its value or the error.
    fn restore(&self, choice: &str) -> Result<String, String> {
        let options = "--prefix k --to restored --existing replace --yes";
        let ended = self.run(&format!("backup restore TARGET {choice} {options}"));
        if ended.code == 0 { Ok(self.succeed("get restored")) } else { Err(ended.err) }
    }

    /// Writes `value`, and waits until the latest restore point has it.
    fn archive_value(&self, value: &str) {
        self.succeed(&format!("put k {value}"));
        wait_until("the latest point has the value", || {
            self.restore("--at latest").is_ok_and(|restored| restored == value)
        });
    }

    fn latest_base(&self) -> Value {
        self.json("backup restore TARGET --at latest --all --existing keep --dry-run")["name"]
            .take()
    }

    /// Moves the objects whose keys contain `part` to an archive storage class.
    fn move_to_archive(&self, part: &str) {
        for (key, object) in &mut self.bucket.store().objects {
            object.is_archived |= key.contains(part);
        }
    }
}

/// Asserts that a command has failed without calling any file corrupt.
fn assert_not_corruption(ended: &Ended, cause: &str) {
    assert!(ended.code == 1 && ended.err.contains(cause), "{}", ended.err);
    assert!(!ended.err.to_lowercase().contains("corrupt"), "{}", ended.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_outage_is_retried() {
    for_each(&CLOUDS, |site| {
        let outage = ReadFault::Unavailable(Duration::from_secs(2));
        site.create_backups();

        site.bucket.fail_reads("new.json", outage);
        assert_eq!(site.restore("--newest").as_deref(), Ok("2"));

        site.bucket.fail_reads("tables/", outage);
        site.run("backup verify TARGET --deep").done();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_outage_fails_after_a_minute_and_is_not_corruption() {
    for_each(&CLOUDS, |site| {
        site.create_backups();
        site.bucket.fail_reads("new", ReadFault::Unavailable(Duration::MAX));
        let objects = || site.bucket.store().objects.keys().cloned().collect::<Vec<_>>();
        let before = objects();

        std::thread::scope(|scope| {
            for line in [
                "backup restore TARGET --newest --prefix k --to restored",
                "backup verify TARGET --name new",
                "backup prune TARGET --keep-last 1 --yes",
            ] {
                scope.spawn(move || {
                    let started = Instant::now();
                    assert_not_corruption(&site.run(line), "503");
                    let seconds = started.elapsed().as_secs();
                    assert!((35..110).contains(&seconds), "{line}: {seconds} s");
                });
            }
        });
        assert_eq!(objects(), before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn hung_read_is_retried() {
    for_each(&CLOUDS, |site| {
        site.create_backups();
        site.bucket.fail_reads("new.json", ReadFault::Hang);
        assert_eq!(site.restore("--newest").as_deref(), Ok("2"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_file_is_not_corrupt_and_older_data_needs_a_choice() {
    for_each(&CLOUDS, |site| {
        site.create_backups();

        // Both backups seem to be from the same second.
        for object in site.bucket.store().objects.values_mut() {
            object.modified = jiff::Timestamp::UNIX_EPOCH;
        }

        site.bucket.fail_reads("new.json", ReadFault::Forbidden);
        let error = site.restore("--newest").expect_err("the newest backup is unreadable");
        assert!(
            error.contains("new may have the newest data") && error.contains("--name"),
            "{error}"
        );
        assert_eq!(site.restore("--name old").as_deref(), Ok("1"));
        assert_not_corruption(&site.run("backup prune TARGET --keep-last 1 --yes"), "credentials");

        site.bucket.fail_reads("tables/", ReadFault::Forbidden);
        assert_not_corruption(&site.run("backup verify TARGET --deep"), "credentials");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_reports_the_cause_of_an_outage_before_its_check_times_out() {
    for_each(&[Cloud::S3], |site| {
        site.bucket.fail_reads("", ReadFault::Unavailable(Duration::MAX));
        assert_not_corruption(&site.run("backup schedule --every 7d"), "503");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archived_tables_are_uploaded_again() {
    for_each(&ARCHIVING, |site| {
        site.create_backups();
        site.move_to_archive("");
        assert_not_corruption(&site.run("backup verify TARGET"), "archive storage class");

        // An unreadable manifest of the same second as the next backup might be the newer one.
        for object in site.bucket.store().objects.values_mut() {
            object.modified -= Duration::from_secs(2);
        }

        let created = site.json("backup create TARGET --name next");
        assert_eq!(created["newBytes"], created["bytes"]);
        site.run("backup verify TARGET --name next").done();
        assert_eq!(site.restore("--newest").as_deref(), Ok("2"));
        assert!(!site.bucket.store().objects.keys().any(|key| key.contains(".spare")));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuous_backup_replaces_an_archived_chain() {
    for_each(&ARCHIVING, |site| {
        site.succeed("backup schedule --every 7d --continuous 1h --point-every 1s");
        site.archive_value("1");

        site.move_to_archive("");
        site.archive_value("2");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_bucket_is_pruned_as_its_locks_expire() {
    for_each(&CLOUDS, |site| {
        let prune = "backup prune TARGET --keep-last 1 --yes";
        site.bucket.store().locks_objects = true;
        site.create_backups();

        if site.bucket.cloud != Cloud::S3 {
            // The manifest of a locked backup must protect its files, even if they are not locked.
            for (key, object) in &mut site.bucket.store().objects {
                object.is_locked &= !key.starts_with("backups/old/");
            }
            let pruned = site.json(prune);
            assert!(pruned["kept"][0] == "old" && pruned["postponed"] == false, "{pruned}");
            assert_eq!(site.restore("--name old").as_deref(), Ok("1"));

            site.bucket.store().objects.get_mut("backups/old.json").expect("kept").is_locked =
                false;
        }
        assert_eq!(site.json(prune)["removed"][0], "old");

        // A prune that could not delete its claim must not delay the next backup.
        let started = Instant::now();
        site.succeed("backup create TARGET");
        assert!(started.elapsed() < Duration::from_mins(1));
        site.run("backup verify TARGET").done();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn slow_backup_renews_and_releases_its_claims_in_a_locked_bucket() {
    for_each(&[Cloud::Google, Cloud::Azure], |site| {
        site.bucket.store().locks_objects = true;
        site.create_backups();

        // A claim is renewed after 30 seconds.
        site.bucket.fail_reads("tables/", ReadFault::Unavailable(Duration::from_secs(33)));
        site.succeed("backup create TARGET");

        let is_renewal = |key: &String| {
            key.starts_with("running/") && key.split_once('.').is_some_and(|it| it.1 != "ended")
        };
        assert!(site.bucket.store().objects.keys().any(is_renewal));
        assert_eq!(site.json("backup prune TARGET --keep-last 1 --yes")["postponed"], false);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuous_backup_adopts_new_bases_in_a_locked_bucket() {
    for_each(&CLOUDS, |site| {
        site.bucket.store().locks_objects = true;
        site.succeed("backup schedule --every 7d --continuous 1h --point-every 1s");
        site.archive_value("1");
        site.succeed("backup schedule --now");
        let first = site.latest_base();

        site.succeed("backup schedule --now");
        wait_until("the points have a new base", || site.latest_base() != first);
        site.archive_value("2");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_without_checksum_headers_still_works() {
    for_each(&[Cloud::S3], |site| {
        site.bucket.store().rejects_checksums = true;
        site.create_backups();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configured_metadata_server_supplies_the_credentials() {
    for_each(&CLOUDS, |site| {
        site.create_backups();
        assert_eq!(site.bucket.store().metadata_requests, 0);

        site.bucket.store().needs_token = true;
        site.bucket.store().metadata_failures = vec![StatusCode::SERVICE_UNAVAILABLE];
        site.succeed("backup create TARGET");
        let requests = if site.bucket.cloud == Cloud::S3 { 4 } else { 2 };
        assert_eq!(site.bucket.store().metadata_requests, requests, "one retry, and one token");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejection_by_the_google_metadata_server_has_no_fallback() {
    for_each(&[Cloud::Google], |site| {
        site.bucket.store().needs_token = true;
        site.bucket.store().metadata_failures = vec![StatusCode::NOT_FOUND; 2];
        assert_not_corruption(&site.run("backup list TARGET"), "has a service account");
    })
    .await;
}
