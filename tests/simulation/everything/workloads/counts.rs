//! Key counts. Replicas cache counts under load and faults, and the final count must still be right.

use kvstore_core::error::{Error, Reason, Result};

use super::super::client::Client;
use super::{Profile, Step, Workload};

pub(super) struct Counts;

impl Workload for Counts {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 4_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if let Ok(Some(_)) = exact_keys(client).await {
                client.world.count("exact count");
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let estimated = || Error::new(Reason::NotServing, "the count is an estimate");
            let count = async || exact_keys(client).await?.ok_or_else(estimated);
            let before = client.read_all().await?.entries.len() as u64;
            let counted = client.until_ok("an exact count", count).await?;
            // A write with an unknown outcome may still be applied between the reads.
            let after = client.read_all().await?.entries.len() as u64;
            if before == after && counted != before {
                return Err(format!("the exact count is {counted}, but there are {before} keys"));
            }
            Ok(())
        })
    }
}

/// Returns the number of keys according to a random node, unless it is an estimate.
async fn exact_keys(client: &Client<'_>) -> Result<Option<u64>> {
    let counts = client.call(async |at, _| at.router.statistics().counts().await).await?;
    Ok(counts.is_exact.then(|| counts.shards.iter().map(|shard| shard.statistics.keys).sum()))
}
