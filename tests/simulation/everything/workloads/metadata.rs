//! RestoreMetadata. The restored users are in force on every node that the response does not list
//! as pending, and a request that only validates or is invalid changes nothing.
//!
//! No backup schedule is restored, because the check of the backup target runs on a real thread.

use std::time::Duration;

use kvstore_core::access::{Document, User};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::node::Node;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::admin::admin_service_server::AdminService as _;
use kvstore_net::proto::admin::{BackupSchedule, EndRestoreRequest, RestoreMetadataRequest};
use kvstore_simulator::{shape, simulate};
use tonic::Request;

use super::super::Check;
use super::super::client::Client;
use super::super::deployment::Deployment;
use super::super::world::World;
use super::{Profile, Step, Workload};

/// The user whose rate limit identifies a request. Every request has this user, because deleting a
/// user records the real time, which would break replays.
const USER: &str = "restored";

pub(super) struct Metadata {
    pub(super) clients: u32,
}

/// Returns a request with a new rate limit for [`USER`], and that limit.
fn new_request(world: &World) -> (RestoreMetadataRequest, u32) {
    let rate = u32::try_from(world.unique()).expect("a run is short");
    let mut document = Document::default();
    document.users.insert(USER.to_owned(), User { rate, ..User::default() });
    (RestoreMetadataRequest { access: Some(document.to_json()), ..Default::default() }, rate)
}

fn rate_at(node: &Node) -> Option<u32> {
    Some(node.meta().users()?.users.get(USER)?.rate)
}

/// Sends `request` once, and returns the pending nodes.
async fn send(client: &Client<'_>, request: RestoreMetadataRequest) -> Result<Vec<String>> {
    let response = client.call(async |at, _| {
        let response = at.admin.restore_metadata(Request::new(request)).await;
        response.map_err(|status| Error::new(Reason::OutcomeUnknown, status.message().to_owned()))
    });
    Ok(response.await?.into_inner().pending)
}

/// Restores users in a cluster without faults, and ends the restore `end` in the same call.
pub(super) async fn restore(client: &Client<'_>, end: Option<EndRestoreRequest>) -> Check {
    let (request, rate) = new_request(client.world);
    let request = RestoreMetadataRequest { end, ..request };
    let pending = client.until_ok(&request, async || send(client, request.clone()).await).await?;
    for (index, running) in client.deployment.cluster.all_running() {
        let found = rate_at(&running.node);
        if found != Some(rate) && !pending.contains(&running.node.name().0) {
            return Err(format!("node {index} has the users {found:?} after restoring {rate}"));
        }
    }
    client.world.count("restore metadata");
    Ok(())
}

impl Workload for Metadata {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 6_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, cluster) = (client.world, &client.deployment.cluster);
            let ((request, rate), validate_only) = (new_request(world), world.one_in(3));
            let mut nodes = cluster.all_running();
            let request = RestoreMetadataRequest { validate_only, ..request };
            let Ok(pending) = send(client, request).await else { return Ok(()) };
            nodes.extend(cluster.all_running());
            // The members may change during the call, so only require the users on some node.
            let is_applied = nodes.iter().any(|(_, it)| rate_at(&it.node) == Some(rate));
            if validate_only && is_applied {
                return Err(format!("validating the users {rate} has restored them"));
            }
            if !validate_only && !is_applied && pending.is_empty() {
                return Err(format!("no node has the restored users {rate}"));
            }
            world.count("restore metadata: under load");
            // Skip load bursts, which are meant for key operations.
            world.sleep_ms(100..200).await;
            Ok(())
        })
    }
}

/// The restored users may exclude the client, which could then not correct its request.
#[test]
fn invalid_request_does_not_replace_the_users() {
    simulate(1, async || {
        let history = ChangeLogLimits { time: Duration::ZERO, bytes: 0 };
        let (world, deployment) = (World::new(1), Deployment::new(shape(), history, 1));
        deployment.cluster.start_all().await.expect("empty disks that work");
        let client = Client::new(&world, &deployment, 0);
        restore(&client, None).await.expect("a valid request");
        let (valid, rate) = new_request(&world);
        let end = Some(EndRestoreRequest { last_version: u64::MAX, ..Default::default() });
        let schedule = Some(BackupSchedule { every_seconds: 1, ..Default::default() });
        for (request, cause) in [
            (RestoreMetadataRequest { end, ..valid.clone() }, "last_version"),
            (RestoreMetadataRequest { schedule, ..valid }, "backup interval"),
        ] {
            let error = send(&client, request).await.expect_err("invalid");
            assert!(error.message().contains(cause), "{error}");
            assert_ne!(rate_at(&deployment.services(0).node), Some(rate));
        }
        deployment.end().await;
    });
}
