//! A gRPC client for both systems. The library, connections, calls and checks are the same, and
//! only the protobuf messages differ.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::cluster::Cluster;
use crate::proto::etcdserverpb as etcd;
use crate::proto::kvstore::v1 as kvstore;
use crate::rows::Spread;
use crate::{Outcome, System};

/// How long a cluster may take to become healthy.
const PATIENCE: Duration = Duration::from_mins(1);

/// Interval between health checks.
const PAUSE: Duration = Duration::from_millis(50);

/// A cluster is healthy once every node has served reads of this many keys, which is enough to
/// reach every shard.
const HEALTHY_READS: u64 = 1_000;

/// A client for one connection. Clones share the connection.
#[derive(Debug, Clone)]
pub enum Client {
    Etcd(etcd::kv_client::KvClient<Channel>),
    Kvstore(kvstore::kv_service_client::KvServiceClient<Channel>),
}

/// Which keys of a kvstore batch are written atomically. etcd's batches are always atomic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Atomicity {
    Batch,
    PerShard,
}

/// Summary of a range response: the key count, and the first and last key/value pairs.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub count: usize,
    pub ends: Option<[(Bytes, Bytes); 2]>,
}

impl Client {
    fn new(system: System, channel: Channel) -> Self {
        match system {
            System::Etcd => Self::Etcd(etcd::kv_client::KvClient::new(channel)),
            System::Kvstore => {
                Self::Kvstore(kvstore::kv_service_client::KvServiceClient::new(channel))
            }
        }
    }

    /// Stores one value.
    pub async fn put(&mut self, key: String, value: Bytes) -> Result<(), Status> {
        self.put_with_id(key, value, None).await
    }

    /// Stores one value. Only kvstore has request ids.
    pub async fn put_with_id(
        &mut self,
        key: String,
        value: Bytes,
        request_id: Option<String>,
    ) -> Result<(), Status> {
        match self {
            Self::Etcd(client) => {
                client
                    .put(etcd::PutRequest { key: key.into(), value, ..Default::default() })
                    .await?;
            }
            Self::Kvstore(client) => {
                let content = Some(kvstore::put_request::Content::Value(text(value)?));
                let put = kvstore::PutRequest { key, content, request_id, ..Default::default() };
                client.put(put).await?;
            }
        }
        Ok(())
    }

    /// Stores several values in one call. The keys must differ.
    pub async fn batch_put(
        &mut self,
        pairs: Vec<(String, Bytes)>,
        atomicity: Atomicity,
    ) -> Result<(), Status> {
        match self {
            Self::Etcd(client) => {
                let operation = |(key, value): (String, Bytes)| {
                    let put = etcd::PutRequest { key: key.into(), value, ..Default::default() };
                    etcd::RequestOp { request: Some(etcd::request_op::Request::RequestPut(put)) }
                };
                let success = pairs.into_iter().map(operation).collect();
                let request = etcd::TxnRequest { success, ..Default::default() };
                let done = client.txn(request).await?.into_inner();
                done.succeeded.then_some(()).ok_or_else(|| Status::aborted("nothing was stored"))
            }
            Self::Kvstore(client) => {
                let expected = pairs.len();
                let entry = |(key, value): (String, Bytes)| Ok((key, text(value)?));
                let entries = pairs.into_iter().map(entry).collect::<Result<_, Status>>()?;
                let per_shard = atomicity == Atomicity::PerShard;
                let request = kvstore::BatchPutRequest { entries, per_shard, ..Default::default() };
                match client.batch_put(request).await?.into_inner().count as usize {
                    count if count == expected => Ok(()),
                    count => Err(Status::aborted(format!("stored {count} of {expected} keys"))),
                }
            }
        }
    }

    /// Atomically stores two values if the first key exists.
    pub async fn txn(&mut self, pairs: [(String, Bytes); 2]) -> Result<(), Status> {
        let there = pairs[0].0.clone();
        let succeeded = match self {
            Self::Etcd(client) => {
                let operation = |(key, value): (String, Bytes)| {
                    let put = etcd::PutRequest { key: key.into(), value, ..Default::default() };
                    etcd::RequestOp { request: Some(etcd::request_op::Request::RequestPut(put)) }
                };
                let compare = etcd::Compare {
                    result: etcd::compare::CompareResult::Greater.into(),
                    target: etcd::compare::CompareTarget::Create.into(),
                    key: there.into(),
                    target_union: Some(etcd::compare::TargetUnion::CreateRevision(0)),
                    range_end: Bytes::new(),
                };
                let success = pairs.map(operation).to_vec();
                let request =
                    etcd::TxnRequest { compare: vec![compare], success, failure: Vec::new() };
                client.txn(request).await?.into_inner().succeeded
            }
            Self::Kvstore(client) => {
                let operation = |(key, value): (String, Bytes)| {
                    let content = Some(kvstore::put_operation::Content::Value(text(value)?));
                    let put = kvstore::PutOperation { key, content, ..Default::default() };
                    Ok(kvstore::Operation { kind: Some(kvstore::operation::Kind::Put(put)) })
                };
                let test = Some(kvstore::condition::Test::Exists(true));
                let request = kvstore::TxnRequest {
                    conditions: vec![kvstore::Condition { key: there, test }],
                    operations: pairs.into_iter().map(operation).collect::<Result<_, Status>>()?,
                    ..Default::default()
                };
                client.txn(request).await?.into_inner().succeeded
            }
        };
        succeeded.then_some(()).ok_or_else(|| Status::aborted("the first key does not exist"))
    }

    /// Reads the first `limit` pairs in `start..end` with linearizable consistency.
    pub async fn range(&mut self, start: String, end: String, limit: u32) -> Result<Page, Status> {
        match self {
            Self::Etcd(client) => {
                let request = etcd::RangeRequest {
                    key: start.into(),
                    range_end: end.into(),
                    limit: limit.into(),
                    ..Default::default()
                };
                let found = client.range(request).await?.into_inner().kvs;
                Ok(Page::of(&found, |pair| (pair.key.clone(), pair.value.clone())))
            }
            Self::Kvstore(client) => {
                let request = kvstore::RangeRequest {
                    start_key: start,
                    end_key: end,
                    limit: Some(limit),
                    ..Default::default()
                };
                let found = client.range(request).await?.into_inner().items;
                Ok(Page::of(&found, |item| {
                    let value = match &item.content {
                        Some(kvstore::item::Content::Value(text)) => text.clone().into(),
                        Some(kvstore::item::Content::Raw(bytes)) => bytes.clone(),
                        None => Bytes::new(),
                    };
                    (item.key.clone().into(), value)
                }))
            }
        }
    }

    /// Reads one value with linearizable consistency, the default of both systems.
    pub async fn get(&mut self, key: String) -> Result<Option<Bytes>, Status> {
        match self {
            Self::Etcd(client) => {
                let request = etcd::RangeRequest { key: key.into(), ..Default::default() };
                let found = client.range(request).await?.into_inner().kvs;
                Ok(found.into_iter().next().map(|pair| pair.value))
            }
            Self::Kvstore(client) => {
                let request = kvstore::GetRequest { key, ..Default::default() };
                match client.get(request).await.map(|response| response.into_inner().content) {
                    Ok(Some(kvstore::get_response::Content::Value(text))) => Ok(Some(text.into())),
                    Ok(Some(kvstore::get_response::Content::Raw(bytes))) => Ok(Some(bytes)),
                    Ok(None) => Err(Status::internal("the response has no value")),
                    Err(status) if status.code() == Code::NotFound => Ok(None),
                    Err(status) => Err(status),
                }
            }
        }
    }
}

impl Page {
    fn of<T>(found: &[T], pair: impl Fn(&T) -> (Bytes, Bytes)) -> Self {
        let ends = found.first().zip(found.last()).map(|(first, last)| [pair(first), pair(last)]);
        Self { count: found.len(), ends }
    }
}

/// Converts a value to a string, because kvstore accepts JSON as text.
fn text(value: Bytes) -> Result<String, Status> {
    String::from_utf8(value.into())
        .map_err(|_| Status::internal("a value of this benchmark is not text"))
}

/// The connections that one benchmark worker uses.
#[derive(Debug)]
pub struct Choice {
    /// The connections to choose from, with one list for each shard, or a single list if the key
    /// does not matter. Requests rotate round-robin within a list.
    lists: Arc<[Vec<Client>]>,
    calls: usize,
}

impl Choice {
    /// Returns the connection for the next request on `key`.
    pub fn next(&mut self, key: &str) -> Client {
        let hash = u128::from(xxhash_rust::xxh64::xxh64(key.as_bytes(), 0));
        let shard = (hash * self.lists.len() as u128) >> 64;
        let list = &self.lists[usize::try_from(shard).expect("below the number of shards")];
        self.calls += 1;
        list[self.calls % list.len()].clone()
    }

    /// Returns the same connections for another worker, which starts at a different connection.
    pub fn for_caller(&self, caller: usize) -> Self {
        Self { lists: Arc::clone(&self.lists), calls: caller }
    }
}

/// The nodes that serve a kvstore shard, as indexes into the cluster's nodes.
#[derive(Debug)]
struct Placement {
    leader: usize,
    replicas: Vec<usize>,
}

/// Connections to all nodes of a cluster.
#[derive(Debug)]
pub struct Connections {
    /// The connections, with one list per node. Each list has the configured number of connections.
    nodes: Vec<Vec<Client>>,
    /// The index of the node that receives all requests in single-node workloads. For etcd this is
    /// the leader. For kvstore it can be any node, because every node leads some shards.
    one: usize,
    /// The placement of each kvstore shard.
    shards: Vec<Placement>,
}

impl Connections {
    /// Connects, and waits until every node serves linearizable reads.
    pub async fn open(cluster: &mut Cluster, to_each: usize) -> Outcome<Self> {
        Self::open_with_reads(cluster, to_each, HEALTHY_READS).await
    }

    /// Connects, and waits until every node has served `reads` linearizable reads.
    pub async fn open_with_reads(
        cluster: &mut Cluster,
        to_each: usize,
        reads: u64,
    ) -> Outcome<Self> {
        let deadline = Instant::now() + PATIENCE;
        let mut nodes = Vec::new();
        for number in 0..cluster.nodes.len() {
            let endpoint = Endpoint::from_shared(cluster.nodes[number].address.clone())?;
            let mut connections = Vec::new();
            while connections.len() < to_each {
                match endpoint.connect().await {
                    Ok(channel) => connections.push(Client::new(cluster.system, channel)),
                    Err(error) => pause(cluster, deadline, &error).await?,
                }
            }
            nodes.push(connections);
        }
        for connections in &nodes {
            for index in 0..reads {
                while let Err(status) = connections[0].clone().get(crate::keys::key(index)).await {
                    pause(cluster, deadline, &status).await?;
                }
            }
        }
        let one = match cluster.system {
            System::Etcd => leader(cluster).await?,
            System::Kvstore => 0,
        };
        Ok(Self { nodes, one, shards: Vec::new() })
    }

    /// Fetches kvstore's current shard leaders and replicas.
    pub async fn learn(&mut self, cluster: &mut Cluster) -> Outcome<()> {
        let Client::Kvstore(mut client) = self.nodes[0][0].clone() else { return Ok(()) };
        let deadline = Instant::now() + PATIENCE;
        loop {
            let ring = client.get_ring(kvstore::GetRingRequest {}).await?.into_inner();
            let position = |index: &u32| {
                let node = ring.nodes.get(usize::try_from(*index).ok()?)?;
                cluster.nodes.iter().position(|other| other.name == node.id)
            };
            let placement = |shard: &kvstore::RingShard| {
                let replicas = shard.replicas.iter().map(position).collect::<Option<_>>()?;
                Some(Placement { leader: position(&shard.leader?)?, replicas })
            };
            if let Some(shards) = ring.placements.iter().map(placement).collect() {
                self.shards = shards;
                return Ok(());
            }
            pause(cluster, deadline, &Status::unavailable("a shard has no leader")).await?;
        }
    }

    /// Returns how many shards each node led at the last call of [`Self::learn`].
    pub fn leader_counts(&self) -> Vec<usize> {
        let count = |node| self.shards.iter().filter(|shard| shard.leader == node).count();
        (0..self.nodes.len()).map(count).collect()
    }

    /// Returns the connections that a worker uses round-robin, as etcd's own client does. Each
    /// worker starts at a different connection.
    pub fn of_caller(&self, caller: usize, spread: Spread) -> Choice {
        let to = |nodes: &[usize]| -> Vec<Client> {
            // Interleave the connections, so that consecutive requests go to different nodes.
            let to_each = self.nodes.first().map_or(0, Vec::len);
            let turn = |turn: usize| nodes.iter().map(move |node| self.nodes[*node][turn].clone());
            (0..to_each).flat_map(turn).collect()
        };
        let shards = self.shards.iter();
        let lists = match spread {
            Spread::Leader if !self.shards.is_empty() => {
                shards.map(|shard| to(&[shard.leader])).collect()
            }
            Spread::Replica if !self.shards.is_empty() => {
                shards.map(|shard| to(&shard.replicas)).collect()
            }
            Spread::All | Spread::Replica => vec![to(&(0..self.nodes.len()).collect::<Vec<_>>())],
            Spread::One | Spread::Leader => vec![to(&[self.one])],
        };
        Choice { lists: lists.into(), calls: caller }
    }
}

/// Sleeps before a retry. Fails if the deadline has passed or a server process has exited.
async fn pause(
    cluster: &mut Cluster,
    deadline: Instant,
    reason: &(dyn std::error::Error + Sync),
) -> Outcome<()> {
    cluster.check()?;
    if Instant::now() > deadline {
        let system = cluster.system.name();
        return Err(format!("{system} is not healthy after {PATIENCE:?}: {reason}").into());
    }
    tokio::time::sleep(PAUSE).await;
    Ok(())
}

/// Returns the index of etcd's leader.
async fn leader(cluster: &Cluster) -> Outcome<usize> {
    for (number, node) in cluster.nodes.iter().enumerate() {
        let channel = Endpoint::from_shared(node.address.clone())?.connect().await?;
        let mut client = etcd::maintenance_client::MaintenanceClient::new(channel);
        let status = client.status(etcd::StatusRequest {}).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(number);
        }
    }
    Err("no etcd member reports being the leader".into())
}
