//! Reads all keys with a paged SNAPSHOT Range, and has every workload check the result.

use super::super::client::Client;
use super::{Profile, Step, Workload};

pub(super) struct Snapshots;

impl Workload for Snapshots {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 4_000, required: &["range: snapshot"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let Ok(snapshot) = client.snapshot("").await else { return Ok(()) };
            client.world.count("range: snapshot");
            client.world.check_snapshot(&snapshot)
        })
    }
}
