//! Adds to several fields of two documents, under a condition on a time. The adds are atomic across
//! shards, a retry returns the original sums, and every replica compares the time as an instant.

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::{AddOperation, FieldTest, TxnRequest, field_test, operation_result};

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Snapshot, World};
use super::requests::{add_with, condition, keys, store, txn};
use super::{Profile, Step, Workload};

const PREFIX: &str = "fields/";
const TIME_KEY: &str = "fields-time";

pub(super) struct FieldAdds;

async fn transfer(client: &Client<'_>) -> Check {
    let world = client.world;
    let time = txn([store(TIME_KEY, r#""2026-03-01T00:00:00.5Z""#.to_owned())]);
    client.send_until_ok(time).await?;

    let amount = world.random(1..100);
    let adds = [("/a", amount), ("/b", -amount)].into_iter().flat_map(|(pointer, by)| {
        keys(PREFIX, 2).into_iter().map(move |key| {
            let pointer = Some(pointer.to_owned());
            add_with(&key, by, AddOperation { pointer, ..AddOperation::default() })
        })
    });
    let test = Some(field_test::Test::Greater(r#""2026-03-01T00:00:00Z""#.to_owned()));
    let request = TxnRequest {
        conditions: vec![condition(
            TIME_KEY,
            Test::Field(FieldTest { pointer: String::new(), test }),
        )],
        request_id: Some(world.request_id()),
        ..txn(adds)
    };

    // Below cluster version 8, the transaction is rejected.
    let send =
        async || client.send_until_ok_or(request.clone(), &[Reason::FailedPrecondition]).await;
    let Some(first) = send().await? else { return Ok(()) };
    if let Some(second) = send().await?.filter(|second| *second != first) {
        return Err(format!("{request:?} returned {first:?}, and its retry {second:?}"));
    }

    let sums = first.results.iter().filter_map(|result| match &result.kind {
        Some(operation_result::Kind::Add(added)) => Some(added.sum),
        _ => None,
    });
    let sums: Vec<_> = sums.collect();
    if sums.first().is_none_or(|&sum| sums != [sum, sum, -sum, -sum]) {
        return Err(format!("{request:?} returned {first:?}"));
    }
    world.count("field adds");
    Ok(())
}

impl Workload for FieldAdds {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 4_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(transfer(client))
    }

    fn check_snapshot(&self, _: &World, snapshot: &Snapshot) -> Check {
        let documents: Vec<_> = snapshot.under(PREFIX).map(|it| &it.value).collect();
        match documents[..] {
            [] => Ok(()),
            [first, second] if first == second => Ok(()),
            _ => Err(format!("adds to several fields are torn: {documents:?}")),
        }
    }
}
