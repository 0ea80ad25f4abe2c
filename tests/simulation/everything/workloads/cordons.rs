//! Cordons and uncordons random nodes. An acknowledged change is in the cluster state, and the
//! other workloads check that the resulting leadership transfers break no guarantee.

use kvstore_core::cluster::NodeName;

use super::super::Check;
use super::super::client::Client;
use super::{Profile, Step, Workload};

pub(super) struct Cordons {
    pub(super) clients: u32,
}

/// Uncordons a node, unless it has left the cluster.
async fn uncordon(client: &Client<'_>, name: &NodeName) -> Check {
    let cluster = &client.deployment.cluster;
    let done = client.until_ok(("uncordon", name), async || {
        if cluster.state().is_some_and(|state| !state.members.contains_key(name)) {
            return Ok(());
        }
        client.call(async |at, _| at.member.uncordon(name.clone()).await).await
    });
    done.await
}

impl Workload for Cordons {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 6_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let cluster = &client.deployment.cluster;
            let name = cluster.name(world.pick(&cluster.present()));

            // Another random number would change the pinned seeds of the injected bugs.
            let checks_quorums = !kvstore_db::injected_bugs::is_any() && world.one_in(2);
            let cordoned = client.call(async |at, _| {
                if checks_quorums {
                    at.member.cordon_safely(name.clone()).await?;
                } else {
                    at.member.cordon(name.clone()).await?;
                }
                at.node.meta().confirmed().await
            });
            if let Ok(state) = cordoned.await {
                if state.is_cordoned(name) != state.members.contains_key(name) {
                    return Err(format!("after cordoning {name}, the state is {state:?}"));
                }
                world.count("cordon");
            }

            world.sleep_ms(200..3_000).await;
            uncordon(client, name).await
        })
    }
}
