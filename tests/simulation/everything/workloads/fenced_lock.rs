//! A lock with fencing tokens. The lock is a leased key, and the token is that key's version.
//!
//! Each holder writes its token to a resource, on the condition that it still holds the lock. The
//! tokens in the resource never decrease, a write within the lease's TTL succeeds, and the write of
//! a holder that has stalled until the lock expired fails.

use kvstore_core::error::Reason;
use kvstore_net::proto::v1::condition::Test;
use kvstore_net::proto::v1::{
    GrantLeaseRequest, PutRequest, RevokeLeaseRequest, TxnRequest, item, operation_result,
};

use super::super::Check;
use super::super::client::Client;
use super::expiry::TOLERANCE_MS;
use super::requests::{condition, get, put, store, txn};
use super::{Profile, Step, Workload};

pub(super) const LOCK: &str = "lock/holder";
const TTL_MS: u64 = 1_000;

pub(super) struct FencedLock;

/// Sends one guarded write. Returns whether it was accepted, or `None` after an error.
async fn write(client: &Client<'_>, lease: u64, token: u64) -> Check<Option<bool>> {
    let world = client.world;
    let resource = format!("lock/resource-{}", world.random(0..2));
    let guard = condition(LOCK, world.pick(&[Test::Version(token), Test::Lease(lease)]));
    let request = txn([get(&resource), store(&resource, token.to_string())]);
    let Ok(response) = client.send(TxnRequest { conditions: vec![guard], ..request }).await else {
        return Ok(None);
    };
    if let Some(operation_result::Kind::Get(found)) =
        response.results.first().and_then(|it| it.kind.as_ref())
        && let Some(item::Content::Value(previous)) =
            found.item.as_ref().and_then(|it| it.content.as_ref())
        && previous.parse::<u64>().expect("a token") > token
    {
        return Err(format!("{resource} accepted the fencing token {token} after {previous:?}"));
    }
    Ok(Some(response.succeeded))
}

async fn hold(client: &Client<'_>) -> Check {
    let (world, sent) = (client.world, client.world.now());
    let Ok(granted) = client.send(GrantLeaseRequest { ttl: 1, request_id: None }).await else {
        return Ok(());
    };
    let id = granted.id;
    let acquire = PutRequest {
        lease: Some(id),
        if_version: Some(0),
        request_id: Some(world.request_id()),
        ..put(LOCK, id)
    };
    let rejections = [Reason::VersionMismatch, Reason::LeaseNotFound];
    let Some(acquired) = client.send_until_ok_or(acquire, &rejections).await? else {
        return Ok(());
    };
    let token = acquired.version;
    match write(client, id, token).await? {
        Some(true) => world.count("lock: guarded write"),
        Some(false) if world.now().ms + TOLERANCE_MS < sent.ms + TTL_MS => {
            return Err(format!("the lock's lease {id} of {} ms ended early", sent.ms));
        }
        _ => {}
    }
    if world.one_in(2) {
        let held = async || {
            let mut found = client.read_keys(&[LOCK.to_owned()]).await?;
            found.retain(|_, entry| entry.version == token);
            Ok(found)
        };
        client.until_empty("keys outlive the lock's lease", held).await?;
    } else {
        client.send_until_ok(RevokeLeaseRequest { id }).await?;
    }
    match write(client, id, token).await? {
        Some(true) => return Err(format!("token {token} was accepted after lease {id} had ended")),
        Some(false) => world.count("lock: fenced write"),
        None => {}
    }
    Ok(())
}

impl Workload for FencedLock {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 3_000, required: &["lock: guarded write"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(hold(client))
    }
}
