//! `kvstore lock` in a cluster whose elections are slow.

use std::process::{Child, Stdio};

use tokio::time::{Instant, sleep};

use crate::WAIT_TIMEOUT;
use crate::support::cluster::{Cluster, Setup};
use crate::support::operator::POLL_INTERVAL;

/// A command under a lock, which runs until its input is closed.
struct Job(Child);

impl Job {
    fn start(cluster: &Cluster, name: &str) -> Self {
        let mut command = cluster.command(&["lock", name, "--", "/bin/cat"]);
        Self(command.stdin(Stdio::piped()).spawn().expect("the program is built"))
    }

    fn close_input(&mut self) {
        self.0.stdin = None;
    }

    async fn finish(mut self) -> Option<i32> {
        self.close_input();

        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(status) = self.0.try_wait().expect("a child") {
                return status.code();
            }
            assert!(Instant::now() < deadline, "the job does not exit");
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn locked_jobs_survive_a_slow_election() {
    // The proxies still accept connections for a killed node, so its peers wait for the full timeout.
    let setup = Setup::of(3).whole().proxied().with(&[("KVSTORE_RAFT_ELECTIONTIMEOUT", "5000ms")]);
    let mut cluster = Cluster::start(&setup).await;
    cluster.kvstore_until_ok(&["lock", "ready", "--", "/bin/true"]).await;

    let running = Job::start(&cluster, "running");
    let mut ending = Job::start(&cluster, "ending");
    for name in ["running", "ending"] {
        cluster.kvstore_until_ok(&["get", name]).await;
    }

    let (shard, leader) = cluster.leaders().await.pop_first().expect("a leader");
    cluster.kill_node(leader);
    ending.close_input();
    let starting = Job::start(&cluster, "starting");
    cluster.leader_moves(shard, leader).await.expect("another node leads");

    let codes = [starting.finish().await, ending.finish().await, running.finish().await];
    assert_eq!(codes, [Some(0); 3]);
    assert_eq!(cluster.kvstore(&["count"]).await.as_deref(), Ok("0"), "all locks are released");
    assert_eq!(cluster.client(0).default_lock_ttl().await.expect("a TTL"), 50);
}
