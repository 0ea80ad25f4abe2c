//! A late duplicate of a write with a sequenced request id never replaces a later write, and a retry of
//! a slot's latest write gets its original result.
//!
//! A step pauses between its writes and their duplicates, so that faults and switches fall in between.

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::PutRequest;

use super::super::client::Client;
use super::requests::{keys, put};
use super::{Profile, Step, Workload};

pub(super) struct Sequences;

impl Workload for Sequences {
    fn profile(&self) -> Profile {
        // Below cluster version 8, which a run may never leave, every write is rejected.
        Profile { clients: 1, think_ms: 1_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let slot = world.unique();
            let keys = keys(&format!("sequence/{slot}-"), 2);
            let writes = [(0, 1), (1, 2), (0, 3)].map(|(key, number)| PutRequest {
                request_id: Some(format!("kvseq.{slot:032x}.{number}")),
                ..put(&keys[key], number)
            });

            let mut versions = Vec::new();
            for write in &writes {
                let Ok(stored) = client.send_with_retries(write.clone(), 5).await else {
                    return Ok(());
                };
                versions.push(stored.version);
            }
            world.sleep_ms(0..4_000).await;

            for (position, (write, version)) in writes.into_iter().zip(versions).enumerate() {
                let is_latest = position == 2;
                let id = write.request_id.clone();
                let repeated = client.call(async |at, call| match at.api.put(write, call).await {
                    Err(error) if error.reason() == Reason::InvalidRequestId => Ok(None),
                    stored => stored.map(|stored| Some(stored.version)),
                });

                match Box::pin(repeated).await {
                    Ok(Some(repeated)) if repeated != version => {
                        return Err(format!("the duplicate of {id:?} was applied again"));
                    }
                    Ok(None) if is_latest => {
                        return Err(format!("the retry of {id:?} was rejected"));
                    }
                    Ok(_) => world.count("sequenced duplicate"),
                    Err(_) => {}
                }
            }
            world.expect_final(&keys[0], Some("3".to_owned()));
            Ok(())
        })
    }
}
