//! GetActivity adds up the requests that all nodes have served, and forgets the earlier load.
//!
//! The workload has only a final check, because the rates are exact only after a quiet period.

use std::cell::Cell;
use std::time::Duration;

use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::v1::{GetActivityRequest, GetActivityResponse};
use kvstore_simulator::{Shape, shape};
use tokio::time::sleep;

use super::super::Check;
use super::super::client::Client;
use super::super::liveness::on_shape;
use super::{Profile, Step, Workload};

const KEY: &str = "activity/hot";
const USER: &str = "ada";
const READS: u32 = 12;

/// The length of a sampler's window. A report covers one to two windows.
const WINDOW: Duration = Duration::from_secs(10);

/// Allows for rounding errors when a rate is converted to a number of requests.
const TOLERANCE: f64 = 0.01;

pub(super) struct Activity;

/// Returns a report to which every running member has contributed.
async fn complete_report(client: &Client<'_>) -> Check<GetActivityResponse> {
    let cluster = &client.deployment.cluster;
    let attempt = async || {
        let report = client.send(GetActivityRequest::default()).await?;
        let mut running = cluster.present().into_iter().filter_map(|node| cluster.running(node));
        if running.any(|it| report.silent_nodes.contains(&it.node.name().0)) {
            let message = format!("{:?} did not respond", report.silent_nodes);
            return Err(Error::new(Reason::NotServing, message));
        }
        Ok(report)
    };
    client.until_ok("the activity of all nodes", attempt).await
}

/// Reads one key through random nodes of an idle cluster, and checks the reported rates.
async fn check_rates(client: &Client<'_>) -> Check {
    // The first report discards the outdated samples, after which the nodes sample every request.
    sleep(2 * WINDOW).await;
    complete_report(client).await?;

    let reader = client.as_user(USER);
    let attempts = Cell::new(0_u32);
    for _ in 0..READS {
        let read = async || {
            attempts.set(attempts.get() + 1);
            reader.get(KEY).await
        };
        reader.until_ok(KEY, read).await?;
    }

    let report = complete_report(client).await?;
    for (listed, name) in [(&report.keys, KEY), (&report.users, USER)] {
        let [only] = &listed[..] else {
            return Err(format!("GetActivity must list only {name}: {report:?}"));
        };

        // The nodes' periods differ, so the rate only bounds the number of reads.
        let reads_min = only.reads_per_second * WINDOW.as_secs_f64() - TOLERANCE;
        let reads_max = only.reads_per_second * report.window_seconds + TOLERANCE;
        let is_plausible = reads_min <= f64::from(attempts.get()) && reads_max >= f64::from(READS);
        if only.name != name || only.writes_per_second > 0.0 || !is_plausible {
            return Err(format!("GetActivity does not match {READS} reads of {KEY}: {report:?}"));
        }
    }
    client.world.count("activity: checked");
    Ok(())
}

impl Workload for Activity {
    fn profile(&self) -> Profile {
        Profile { clients: 0, think_ms: 1_000, required: &[] }
    }

    fn step<'a>(&'a self, _: &'a Client<'_>) -> Step<'a> {
        Box::pin(async { Ok(()) })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(check_rates(client))
    }
}

#[test]
fn activity_adds_up_the_reads_of_all_nodes() {
    let shape = Shape { founders: 3, replication_factor: 1, groups: 4, ..shape() };
    let result = on_shape(shape, 0, async |client, _| {
        client.until_ok("an earlier read", async || client.get("activity/old").await).await?;
        check_rates(client).await
    });
    assert_eq!(result, Ok(()));
}
