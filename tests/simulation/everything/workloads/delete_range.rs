//! DeleteRange removes all keys within its bounds and no others. If it fails as "not applied", it
//! has removed nothing.

use kvstore_net::proto::v1::DeleteRangeRequest;

use super::super::client::{Client, is_unknown};
use super::requests::{batch, keys};
use super::{Profile, Step, Workload};

/// Number of keys written in each workload step. All but the first and the last are then deleted.
const KEYS: usize = 8;

pub(super) struct DeleteRange;

impl Workload for DeleteRange {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 2_000, required: &["delete range"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let (world, value) = (client.world, client.world.unique());
            let keys = keys(&format!("range/{value}/"), KEYS);
            client.send_until_ok(batch(&keys, value, Some(world.request_id()))).await?;
            let (start_key, end_key) = (keys[1].clone(), keys[KEYS - 1].clone());
            let request = DeleteRangeRequest { start_key, end_key, ..Default::default() };
            let mut deleted = &keys[1..KEYS - 1];
            match client.send(request.clone()).await {
                Ok(response) if response.deleted == deleted.len() as u64 => {
                    world.count("delete range");
                }
                Ok(response) => return Err(format!("{request:?} returned {response:?}")),
                Err(error) if is_unknown(&error) => _ = client.send_until_ok(request).await?,
                Err(_) => deleted = &[],
            }
            for key in &keys {
                world.expect_final(key, (!deleted.contains(key)).then(|| value.to_string()));
            }
            Ok(())
        })
    }
}
