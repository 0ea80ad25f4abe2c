//! Concurrent BatchPuts on the same keys, which must be atomic.
//!
//! Each step races a few batches on new keys. The keys are never written again, so a torn batch
//! stays visible until the end of the run.

use std::cell::RefCell;

use futures::future::join_all;

use super::super::Check;
use super::super::client::{Client, is_unknown};
use super::super::world::{Moment, Snapshot, World};
use super::requests::{batch, keys};
use super::{Profile, Step, Workload};

const KEYS: usize = 4;

/// The outcome of one round of concurrent batches on the same keys.
struct Race {
    prefix: String,
    ended: Moment,
    is_acknowledged: bool,
    /// The values of the batches that were or may have been applied.
    candidates: Vec<String>,
}

#[derive(Default)]
pub(super) struct Batches {
    races: RefCell<Vec<Race>>,
}

impl Workload for Batches {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 3_000, required: &["batch put"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let prefix = format!("batch/{}/", world.unique());
            let keys = keys(&prefix, KEYS);
            let results = (0..3).map(async |_| {
                let (value, id) = (world.unique(), world.one_in(2).then(|| world.request_id()));
                (value, client.send(batch(&keys, value, id)).await)
            });
            let (mut is_acknowledged, mut candidates) = (false, Vec::new());
            for (value, result) in join_all(results).await {
                match result {
                    Ok(response) if response.count as usize != KEYS => {
                        return Err(format!("a batch of {KEYS} keys returned {response:?}"));
                    }
                    Ok(_) => {
                        world.count("batch put");
                        is_acknowledged = true;
                    }
                    Err(error) if is_unknown(&error) => {}
                    Err(_) => continue,
                }
                candidates.push(value.to_string());
            }
            let race = Race { prefix, ended: world.now(), is_acknowledged, candidates };
            self.races.borrow_mut().push(race);
            Ok(())
        })
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        for Race { prefix, ended, is_acknowledged, candidates } in &*self.races.borrow() {
            let values: Vec<_> = snapshot.under(prefix).map(|entry| &entry.value).collect();
            let problem = match values.first() {
                None if *is_acknowledged && *ended < snapshot.started => "is lost",
                Some(first) if values != [*first; KEYS] => "is torn",
                Some(first) if !candidates.contains(first) => "was rejected, but applied",
                _ => continue,
            };
            return Err(format!("the batch {prefix} of {} ms {problem}: {values:?}", ended.ms));
        }
        Ok(())
    }
}
