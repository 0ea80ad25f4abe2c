//! Clients write so rarely that Raft groups quiesce in between, while nodes crash, join and leave.

use kvstore_simulator::{self as sim, simulate};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::harness::{Play, choices, random_shape, seeds};
use super::*;

#[test]
#[ignore = "long"]
fn quiescing_groups_under_faults_stay_linearizable() {
    for seed in seeds(4) {
        println!("KVSTORE_SIM_FIRST={seed} KVSTORE_SIM_SEEDS=1");
        simulate(seed, async || {
            let play =
                Play::<()>::start(random_shape(&mut StdRng::seed_from_u64(seed)), seed).await;
            let all_rest = || {
                let nodes = play.cluster.all_running().into_iter();
                let mut replicas = nodes.flat_map(|(_, running)| running.node.replicas());
                replicas.all(|replica| replica.is_asleep() || replica.is_alone())
            };
            sleep(Duration::from_secs(5)).await;
            sim::wait("all groups quiesce", all_rest).await;
            let (client, mut random) = (Arc::clone(&play), choices(0, seed));
            let client = tokio::spawn(async move {
                while !client.is_over() {
                    if random.random_ratio(1, 20) {
                        client.change(0, &mut random).await;
                    }
                    client.get(0, &mut random).await;
                    sleep(Duration::from_millis(100)).await;
                }
            });
            let wrong = play.disturb(seed, Duration::from_secs(30), vec![client]).await;
            assert_eq!(wrong.or_else(|| play.verdict()), None);
            // Wait for leadership to move back to the preferred nodes before the groups can
            // quiesce.
            sleep(Duration::from_secs(10)).await;
            sim::wait("all groups quiesce again", all_rest).await;
            play.cluster.end().await;
        });
    }
}
