//! Renews leases as fast as possible, over streams that are spread across the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::Load;
use crate::proto::etcdserverpb::{self as etcd, lease_client::LeaseClient};
use crate::proto::kvstore::v1::{self as kvstore, kv_service_client::KvServiceClient};
use crate::{Outcome, System};

const STREAMS: usize = 50;

/// Each lease always has one renewal in flight.
const LEASES_PER_STREAM: usize = 200;

/// Long enough that no lease expires during a measurement.
const TTL_SECONDS: u32 = 3_600;

pub(super) async fn grant(system: System, node: Channel) -> Outcome<u64> {
    Ok(match system {
        System::Etcd => {
            let request = etcd::LeaseGrantRequest { ttl: TTL_SECONDS.into(), id: 0 };
            LeaseClient::new(node).lease_grant(request).await?.into_inner().id.cast_unsigned()
        }
        System::Kvstore => {
            let request = kvstore::GrantLeaseRequest { ttl: TTL_SECONDS, request_id: None };
            KvServiceClient::new(node).grant_lease(request).await?.into_inner().id
        }
    })
}

/// Grants the leases and starts renewing them. etcd accepts only one id per request.
pub(super) async fn renew(
    system: System,
    nodes: &[Channel],
    ids_per_request: usize,
) -> Outcome<Load> {
    let mut grants: JoinSet<Outcome<(Channel, Vec<u64>)>> = JoinSet::new();
    for node in nodes.iter().cycle().take(STREAMS).cloned() {
        grants.spawn(async move {
            let mut ids = Vec::new();
            for _ in 0..LEASES_PER_STREAM {
                ids.push(grant(system, node.clone()).await?);
            }
            Ok((node, ids))
        });
    }
    let mut load = Load::default();
    for granted in grants.join_all().await {
        let ((node, ids), completed) = (granted?, Arc::clone(&load.completed));
        load.workers.spawn(async move {
            match system {
                System::Etcd => keep_alive(node, &ids, &completed).await,
                System::Kvstore => renew_in_session(node, &ids, ids_per_request, &completed).await,
            }
        });
    }
    Ok(load)
}

async fn keep_alive(node: Channel, ids: &[u64], completed: &AtomicU64) -> Outcome<()> {
    let (requests, stream) = mpsc::channel(ids.len());
    for id in ids {
        requests.try_send(etcd::LeaseKeepAliveRequest { id: id.cast_signed() })?;
    }
    let mut client = LeaseClient::new(node);
    let mut responses = client.lease_keep_alive(ReceiverStream::new(stream)).await?.into_inner();
    loop {
        let response = responses.message().await?.filter(|response| response.ttl > 0);
        let id = response.ok_or("etcd did not renew a lease")?.id;
        completed.fetch_add(1, Ordering::Relaxed);
        requests.try_send(etcd::LeaseKeepAliveRequest { id })?;
    }
}

async fn renew_in_session(
    node: Channel,
    ids: &[u64],
    ids_per_request: usize,
    completed: &AtomicU64,
) -> Outcome<()> {
    let batches: Vec<&[u64]> = ids.chunks(ids_per_request).collect();
    let request = |batch: usize| {
        let renewal = kvstore::RenewLeasesRequest { ids: batches[batch].to_vec() };
        let operation = Some(kvstore::session_request::Operation::RenewLeases(renewal));
        kvstore::SessionRequest { id: batch as u64, operation }
    };
    let (requests, stream) = mpsc::channel(batches.len());
    for batch in 0..batches.len() {
        requests.try_send(request(batch))?;
    }
    let mut client = KvServiceClient::new(node);
    let mut responses = client.session(ReceiverStream::new(stream)).await?.into_inner();
    loop {
        let response = responses.message().await?.ok_or("the session ended")?;
        match response.result {
            Some(kvstore::session_response::Result::RenewLeases(it)) if it.ended.is_empty() => {}
            other => return Err(format!("kvstore did not renew a lease: {other:?}").into()),
        }
        let batch = usize::try_from(response.id)?;
        completed.fetch_add(batches[batch].len() as u64, Ordering::Relaxed);
        requests.try_send(request(batch))?;
    }
}
