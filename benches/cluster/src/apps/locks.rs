//! Passes one lock between several clients, each of which has its own lease.
//!
//! etcd's lock service queues its waiters. kvstore's lock does not, so a client could reacquire it
//! without any hand-over. In both systems, a client therefore competes again only after another
//! client has acquired the lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::watch;
use tonic::Code;
use tonic::transport::Channel;

use super::{Load, leases};
use crate::proto::kvstore::v1::{self as kvstore, kv_service_client::KvServiceClient};
use crate::proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use crate::{Outcome, System};

const CLIENTS: usize = 4;
const NAME: &str = "lock";

/// What a holder needs to release the lock.
enum Ownership {
    EtcdKey(Bytes),
    Version(u64),
}

pub(super) async fn contend(system: System, nodes: &[Channel]) -> Outcome<Load> {
    let mut load = Load::default();
    let last_holder = watch::Sender::new(0);
    let is_held = Arc::new(AtomicBool::new(false));
    for node in nodes.iter().cycle().take(CLIENTS) {
        let node = node.clone();
        let lease = leases::grant(system, node.clone()).await?;
        let (last_holder, is_held) = (last_holder.clone(), Arc::clone(&is_held));
        let completed = Arc::clone(&load.completed);
        load.workers.spawn(async move {
            loop {
                let ownership = acquire(system, node.clone(), lease).await?;
                if is_held.swap(true, Ordering::SeqCst) {
                    return Err("two clients hold the lock".into());
                }
                last_holder.send_replace(lease);
                completed.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                is_held.store(false, Ordering::SeqCst);
                release(node.clone(), ownership).await?;
                last_holder.subscribe().wait_for(|holder| *holder != lease).await?;
            }
        });
    }
    Ok(load)
}

async fn acquire(system: System, node: Channel, lease: u64) -> Outcome<Ownership> {
    if system == System::Etcd {
        let request = LockRequest { name: NAME.into(), lease: lease.cast_signed() };
        return Ok(Ownership::EtcdKey(LockClient::new(node).lock(request).await?.into_inner().key));
    }
    let mut client = KvServiceClient::new(node);
    let request = kvstore::PutRequest {
        key: NAME.to_owned(),
        content: Some(kvstore::put_request::Content::Value("null".to_owned())),
        if_version: Some(0),
        lease: Some(lease),
        ..Default::default()
    };
    loop {
        match client.put(request.clone()).await {
            Ok(response) => return Ok(Ownership::Version(response.into_inner().version)),
            Err(status) if status.code() == Code::Aborted => wait_until_free(&mut client).await?,
            Err(status) => return Err(status.into()),
        }
    }
}

async fn wait_until_free(client: &mut KvServiceClient<Channel>) -> Outcome<()> {
    let keys = vec![NAME.to_owned()];
    let request = kvstore::WatchRequest { keys, state: true, ..Default::default() };
    let mut changes = client.watch(request).await?.into_inner();
    let mut exists = false;
    loop {
        let message = changes.message().await?.ok_or("the watch ended")?;
        if let Some(event) = message.events.last() {
            exists = event.kind() == kvstore::EventKind::Put;
        }
        if !exists && !message.token.is_empty() {
            return Ok(());
        }
    }
}

async fn release(node: Channel, ownership: Ownership) -> Outcome<()> {
    match ownership {
        Ownership::EtcdKey(key) => {
            LockClient::new(node).unlock(UnlockRequest { key }).await?;
        }
        Ownership::Version(version) => {
            let (key, if_version) = (NAME.to_owned(), Some(version));
            let request = kvstore::DeleteRequest { key, if_version, ..Default::default() };
            KvServiceClient::new(node).delete(request).await?;
        }
    }
    Ok(())
}
