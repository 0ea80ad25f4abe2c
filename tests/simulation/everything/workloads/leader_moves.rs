//! Transfers the leadership of random groups during a burst of load, so that the other workloads have
//! requests in flight while the leader changes.

use super::super::client::Client;
use super::{Profile, Step, Workload};

pub(super) struct LeaderMoves;

impl Workload for LeaderMoves {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 600, required: &["leader moved"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let cluster = &client.deployment.cluster;
            let successor = cluster.name(world.pick(&cluster.present()));

            world.burst();
            world.sleep_ms(0..40).await;
            let moved = client.call(async |at, _| {
                let shards = at.router.shards();
                shards[world.random(0..shards.len())].route().move_leader(successor).await
            });
            if moved.await.is_ok() {
                world.count("leader moved");
            }

            // Let the burst end, because it would also shorten this client's pause.
            world.sleep_ms(100..200).await;
            Ok(())
        })
    }
}
