//! Injects a single fsync failure. The node must transfer its leaderships, log the cause once, and
//! exit with the code that requests a restart. No acknowledged write may be lost.
//!
//! The fault is injected by overriding `fdatasync` with `LD_PRELOAD`. Without a C compiler the
//! tests are inconclusive.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::WAIT_TIMEOUT;
use crate::operations::readiness::{get, put};
use crate::support::cluster::{Cluster, Setup};
use crate::support::scenario::TURN;

/// If this file exists in the node's working directory, the next log sync fails and removes it.
const FLAG: &str = "fail-next-sync";

const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int fdatasync(int fd) {
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    if (strstr(path, ".wal") && unlink("fail-next-sync") == 0) {
        errno = EIO;
        return -1;
    }
    return real(fd);
}
"#;

/// Compiles the `LD_PRELOAD` library into `directory`. Returns `None` if there is no C compiler.
fn library(directory: &Path) -> Option<PathBuf> {
    let [source, library] = ["fault.c", "fault.so"].map(|name| directory.join(name));
    std::fs::write(&source, SOURCE).expect("a writable directory");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl");
    compiler.status().is_ok_and(|status| status.success()).then_some(library)
}

/// Injects a sync failure into the first node, and then into the last node.
async fn fail_disks(nodes: usize) {
    let _turn = TURN.lock().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let Some(library) = library(directory.path()) else {
        println!("inconclusive: there is no C compiler (cc)");
        return;
    };
    let library: &'static str = library.to_str().expect("text").to_owned().leak();
    let mut cluster = Cluster::start(&Setup::of(nodes).with(&[("LD_PRELOAD", library)])).await;
    let mut acknowledged = Vec::new();
    for (round, node) in [0, nodes - 1].into_iter().enumerate() {
        for number in 0..5 {
            let key = format!("{round}/before/{number}");
            put(cluster.nodes[node].grpc, &key).await.expect("a disk that works");
            acknowledged.push(key);
        }
        std::fs::write(cluster.nodes[node].path(FLAG), "").expect("a writable directory");
        let other = cluster.nodes[(node + 1) % nodes].grpc;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for number in 0.. {
            let key = format!("{round}/{number}");
            // Writes with an unknown outcome may be applied too, but are not checked.
            if put(other, &key).await.is_ok() {
                acknowledged.push(key);
            }
            if cluster.nodes[node].has_ended() {
                break;
            }
            assert!(
                Instant::now() < deadline,
                "the node did not exit:\n{}",
                cluster.nodes[node].tail()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let status = cluster.nodes[node].ended().await;
        let log = cluster.nodes[node].log_text();
        assert_eq!(status.code(), Some(5), "{log}");
        let why = "Input/output error (os error 5); this node transfers leadership and exits";
        assert_eq!(log.matches(why).count(), 1, "{log}");
        assert!(log.lines().count() < 100, "{log}");
        cluster.start_node(node);
        cluster.ready().await;
    }
    assert!(!acknowledged.is_empty());
    for key in acknowledged {
        get(cluster.nodes[0].grpc, &key).await.unwrap_or_else(|error| panic!("{key}: {error}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn members_exit_and_recover_after_a_sync_failure() {
    fail_disks(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn standalone_node_exits_and_recovers_after_a_sync_failure() {
    fail_disks(1).await;
}
