//! Dispatches inbound peer messages to the replica that they address. A message for another cluster
//! or replica is rejected, so that a stale or misconfigured peer cannot affect a Raft group.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, Either, join_all};
use kvstore_core::types::ShardId;
use kvstore_net::peers::transport::{Receiver, RequestHandler};

use super::coalesced_heartbeats::handle_coalesced_heartbeat;
use super::controller::resharding::verification::witness;
use super::disk_pressure::DISK_FULL_NOTICE;
use super::space_recovery::SIZE_REQUEST;
use super::{Host, Node, users};
use crate::raft::ask::AskKind;
use crate::raft::blocking::blocking;
use crate::raft::files::{directory_bytes, remove_files};
use crate::raft::log::GroupLog;
use crate::raft::message::{Envelope, Rejection, Reply, Request};
use crate::raft::replica::Replica;
use crate::raft::state::StateLog;
use crate::raft::types::{NodeName, ReplicaId};
use crate::raft::{FollowerRead, confirm_followers};

/// Validates the envelope and returns the replica that the message addresses.
fn addressed(
    host: &Host,
    from: &NodeName,
    envelope: &Envelope,
    request: &Request,
) -> Result<Arc<Replica>, Rejection> {
    let refuse = |why: String| Err(Rejection::NotHere(why));
    if envelope.cluster != host.settings.cluster {
        return refuse(format!(
            "a message for cluster {} was sent to node {}, which belongs to cluster {}",
            envelope.cluster, host.settings.node, host.settings.cluster
        ));
    }

    let Some(replica) = host.replica(envelope.group) else {
        return refuse(format!(
            "no replica of {} exists on node {}",
            envelope.group, host.settings.node
        ));
    };
    if request.is_of_caller() && envelope.from == 0 && envelope.to == 0 {
        return Ok(replica);
    }

    if replica.id() != envelope.to {
        return refuse(format!(
            "replica {} of {} is not on node {}",
            envelope.to, envelope.group, host.settings.node
        ));
    }
    let known = known_node(host, &replica, envelope.from);
    if known.is_some_and(|node| node != *from) {
        return refuse(format!(
            "replica {} of {} is not on node {from}, which sent the message",
            envelope.from, envelope.group
        ));
    }
    Ok(replica)
}

/// Returns the node that hosts `replica_id`, if known. It can be unknown because a new replica
/// has no membership yet, and a leader may be newer than this node's copy of the cluster state.
fn known_node(host: &Host, replica: &Replica, replica_id: ReplicaId) -> Option<NodeName> {
    replica.node_of(replica_id).or_else(|| {
        let state = host.meta.state()?;
        let shard = state.shard(ShardId(replica.group().0))?;
        let found = shard.replicas().find(|(other, _)| *other == replica_id);
        found.map(|(_, node)| node.clone())
    })
}

fn reply(reply: Reply) -> BoxFuture<'static, Bytes> {
    Box::pin(std::future::ready(reply.encode()))
}

fn malformed() -> Reply {
    Reply::Refused(Rejection::NotHere(
        "malformed message, or a message version that this release does not support".to_owned(),
    ))
}

/// Gives a group's state machine the log operations that it needs.
impl StateLog for GroupLog {
    fn generation(&self) -> u64 {
        Self::generation(self)
    }

    fn set_generation(&self, generation: u64) -> BoxFuture<'static, std::io::Result<()>> {
        let log = self.clone();
        Box::pin(async move { Self::set_generation(&log, generation).await })
    }

    fn durable(&self, index: u64) -> BoxFuture<'static, std::io::Result<()>> {
        let log = self.clone();
        Box::pin(async move { Self::durable(&log, index).await })
    }
}

/// The handlers of the peer protocols that belong to higher layers.
pub struct PeerHandlers {
    /// Also rejects unknown requests, with the response by which peers recognize an older release.
    pub read: Arc<dyn RequestHandler>,
    pub backup: Arc<dyn RequestHandler>,
    pub observe: Arc<dyn RequestHandler>,
    pub inspect: Arc<dyn RequestHandler>,
}

/// Receives messages from other nodes.
pub struct Inbound(pub Arc<Node>);

impl Inbound {
    /// Passes the payload of a `Request::Ask` to the protocol that its first byte names.
    fn handle_ask(
        &self,
        from: &NodeName,
        envelope: &Envelope,
        payload: Bytes,
    ) -> BoxFuture<'static, Bytes> {
        let node = &self.0;
        let handlers = node.peer_handlers.get();

        let respond = |response| reply(Reply::Told(response));
        let or_malformed = |response: Option<Bytes>| response.map_or_else(malformed, Reply::Told);
        let later = |response: BoxFuture<'static, Option<Bytes>>| -> BoxFuture<'static, Bytes> {
            Box::pin(async move { or_malformed(response.await).encode() })
        };
        let reject = || {
            let why = format!(
                "node {} is not ready for this request, or belongs to another cluster",
                node.settings.node
            );
            reply(Reply::Refused(Rejection::NotHere(why)))
        };
        let delegate =
            |handler: Option<&Arc<dyn RequestHandler>>, payload| -> BoxFuture<'static, Bytes> {
                let Some(handler) = handler else { return reject() };
                let response = handler.answer(from, payload);
                Box::pin(async move { Reply::Told(response.await).encode() })
            };

        match AskKind::of(&payload) {
            // Only this request addresses a replica, so its whole envelope is validated.
            Some(AskKind::Clock) => {
                reply(match addressed(node, from, envelope, &Request::Ask(payload.clone())) {
                    Ok(replica) => or_malformed(replica.respond_with_clock(&payload)),
                    Err(rejection) => Reply::Refused(rejection),
                })
            }
            _ if envelope.cluster != node.settings.cluster => reject(),

            Some(AskKind::Users) => {
                let meta = Arc::clone(&node.meta);
                Box::pin(async move {
                    Reply::Told(users::answer(&meta, &payload).await.unwrap_or_default()).encode()
                })
            }
            Some(AskKind::ConsistencyCheck) => {
                reply(or_malformed(node.checker.respond_to_check(&payload)))
            }
            Some(AskKind::Health) => respond(node.health.respond_to_report(from, &payload)),
            Some(AskKind::Links) => respond(node.health.respond_with_links()),
            Some(AskKind::LinkProbe) => respond(Bytes::new()),
            Some(AskKind::LeaseWaiver) => {
                reply(or_malformed(node.elections.respond_with_waivers(&payload)))
            }
            Some(AskKind::FailoverPoll) => {
                reply(or_malformed(node.elections.respond_to_failover_poll(&payload)))
            }
            Some(AskKind::SplitSpace) => {
                reply(or_malformed(node.splits.respond_with_split_space(&payload)))
            }
            Some(AskKind::SplitCountdown) => {
                reply(or_malformed(node.splits.respond_with_countdown(&payload)))
            }
            Some(AskKind::Workload) => {
                reply(or_malformed(node.splits.respond_with_workload(&payload)))
            }
            Some(AskKind::SplitPrediction) => {
                later(Box::pin(Arc::clone(&node.splits).respond_with_prediction(payload)))
            }
            Some(AskKind::Resharding) => {
                later(Box::pin(Arc::clone(node).respond_to_resharding(payload)))
            }
            Some(AskKind::RowComparison) => {
                later(Box::pin(witness::respond(Arc::clone(node), payload)))
            }
            Some(AskKind::RetiredLog) => {
                later(Box::pin(Arc::clone(&node.retired_logs).respond_with_retired_log(payload)))
            }
            Some(AskKind::RetiredLogInventory) => {
                reply(or_malformed(node.retired_logs.respond_with_log_inventory(&payload)))
            }
            Some(AskKind::TenantReport) => {
                reply(or_malformed(node.tenants.respond_to_tenant_report(&payload)))
            }
            Some(AskKind::ReplicaSize) if payload == SIZE_REQUEST => {
                respond(node.space_recovery.respond_with_size(envelope.group))
            }
            Some(AskKind::DiskFull) if payload == DISK_FULL_NOTICE => {
                node.settings.room.note_full_peer(from);
                respond(Bytes::new())
            }

            Some(AskKind::Backup) => delegate(handlers.map(|it| &it.backup), payload),
            Some(AskKind::Observe) => delegate(handlers.map(|it| &it.observe), payload),
            Some(AskKind::Inspect) => delegate(handlers.map(|it| &it.inspect), payload),
            // A one-byte request that has trailing bytes counts as unknown.
            Some(AskKind::Read | AskKind::JobOffers | AskKind::ReplicaSize | AskKind::DiskFull)
            | None => delegate(handlers.map(|it| &it.read), payload),
        }
    }

    /// Handles a batch of ReadIndex and leadership confirmation requests for a multi-group read.
    async fn handle_batched_reads(&self, from: &NodeName, questions: Vec<Bytes>) -> Reply {
        let mut reads = Vec::with_capacity(questions.len());
        for question in &questions {
            reads.push(match Request::decode(question) {
                Some((envelope, request @ Request::ReadIndex(Some(vote)))) => {
                    let leader = addressed(&self.0, from, &envelope, &request).ok();
                    leader.map(|leader| FollowerRead { leader, follower: envelope.from, vote })
                }
                Some((_, Request::Confirm(_) | Request::ReadIndex(None))) => None,
                _ => return malformed(),
            });
        }

        let indexes = confirm_followers(&reads).await;
        let replies = questions.into_iter().zip(indexes).map(|(question, index)| match index {
            Some(_) => Either::Left(std::future::ready(Reply::ReadIndex(index).encode())),
            None => Either::Right(self.receive(from, question)),
        });
        Reply::Together(join_all(replies).await)
    }
}

impl Receiver for Inbound {
    fn receive(&self, from: &NodeName, message: Bytes) -> BoxFuture<'static, Bytes> {
        let Some((envelope, request)) = Request::decode(&message) else {
            return reply(malformed());
        };
        self.0.activity.note_peer_request(envelope.group, &request);

        match request {
            Request::Ask(payload) => self.handle_ask(from, &envelope, payload),
            Request::Pulse(pulse) if envelope.cluster == self.0.settings.cluster => {
                reply(handle_coalesced_heartbeat(&self.0, from, &pulse))
            }
            Request::Together(requests) => {
                let inbound = Self(Arc::clone(&self.0));
                let from = from.clone();
                Box::pin(
                    async move { inbound.handle_batched_reads(&from, requests).await.encode() },
                )
            }
            request => match addressed(&self.0, from, &envelope, &request) {
                Err(rejection) => reply(Reply::Refused(rejection)),
                Ok(replica) => {
                    let route =
                        self.0.route(replica.group()).expect("every local replica has a route");
                    let route = Arc::clone(route);
                    Box::pin(async move { route.handle(&envelope, request).await.encode() })
                }
            },
        }
    }

    fn staging(&self, from: &NodeName, header: &Bytes) -> Result<PathBuf, Bytes> {
        let Some((envelope, request @ Request::Snapshot(_))) = Request::decode(header) else {
            return Err(malformed().encode());
        };
        addressed(&self.0, from, &envelope, &request)
            .map_err(|refusal| Reply::Refused(refusal).encode())?;
        Ok(self.0.inbox.join(format!("{}-{}", envelope.group.0, envelope.from)))
    }

    fn admit_files(&self, header: &Bytes, directory: &Path, bytes: u64) -> Result<(), Bytes> {
        let (envelope, _) = Request::decode(header).ok_or_else(|| malformed().encode())?;
        let fs = &*self.0.settings.fs;
        let staged = blocking(|| directory_bytes(fs, directory)).unwrap_or(0);
        let replica = self.0.replica(envelope.group);
        if replica.is_none_or(|replica| replica.admit_snapshot(bytes.saturating_sub(staged))) {
            return Ok(());
        }

        // Free the files of an earlier attempt. If that fails, the next attempt tries again.
        let _ = blocking(|| remove_files(fs, directory));
        let why =
            format!("node {} has no disk space for a snapshot of {bytes} bytes", self.0.name());
        Err(Reply::Refused(Rejection::NotHere(why)).encode())
    }

    fn received_files(
        &self,
        from: &NodeName,
        header: Bytes,
        directory: PathBuf,
    ) -> BoxFuture<'static, Bytes> {
        let node = Arc::clone(&self.0);
        let from = from.clone();
        let installed = self.0.runtime.spawn(async move {
            let reply = match Request::decode(&header) {
                Some((envelope, request @ Request::Snapshot(vote))) => {
                    match addressed(&node, &from, &envelope, &request) {
                        Ok(replica) => replica.install_snapshot(vote, &directory).await,
                        Err(refusal) => Reply::Refused(refusal),
                    }
                }
                _ => malformed(),
            };

            // Remove the files even if the installation failed, because a retry sends them again.
            if let Err(error) = blocking(|| remove_files(&*node.settings.fs, &directory)) {
                tracing::warn!(directory = %directory.display(), %error, "failed to remove received snapshot files");
            }
            reply.encode()
        });

        Box::pin(async move {
            installed.await.unwrap_or_else(|_| {
                let why = "the node is stopping".to_owned();
                Reply::Refused(Rejection::NotHere(why)).encode()
            })
        })
    }
}
