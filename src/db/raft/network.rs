//! Implements openraft's network traits by encoding its RPCs as messages for a [`Transport`], which
//! owns the sockets.
//!
//! AppendEntries is pipelined: up to [`WINDOW`] requests are in flight, and replies arrive in
//! order. A request does not time out while it is in transit (`delivery.rs`).
//!
//! If a stream starts with a large request, empty probes first check that the follower needs it.
//! openraft may still be searching for the point where the logs diverge, or an earlier stream may
//! already have sent the entries.

use std::future::{Future, ready};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use kvstore_net::peers::transport::{Failure, Lane, Transport};
use kvstore_storage::util::fs::FileSystem;
use openraft::RaftNetworkFactory;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{AppendError, SnapshotResponse, TransferLeaderError, TransferLeaderResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::blocking::blocking;
use super::commits::{CommitDemand, delay_commit_only};
use super::delivery::{PeerLane, TRANSFER_MAX};
use super::encoding::entry_bytes;
use super::files::remove_files;
use super::health::HealthTable;
use super::late_heartbeats::{Acknowledgements, PendingHeartbeats};
use super::message::{Envelope, Rejection, Reply, Request};
use super::snapshot_transfers::{SnapshotTransfer, SnapshotTransfers};
use super::state::SnapshotData;
use super::transfer_attempts::TransferAttempts;
use super::types::{
    AppendReply, AppendRequest, GroupId, LogId, NodeName, ReplicaId, Snapshot, TransferRequest,
    TypeConfig, Vote, VoteReply, VoteRequest,
};
use crate::injected_bugs::{self, Bug};

/// Maximum number of in-flight AppendEntries requests per follower. The transport bounds their
/// total size.
const WINDOW: usize = 16;

/// If a replication stream's first request has at least this many bytes, the leader first sends an
/// empty AppendEntries request to check that the follower's log matches.
const PROBE_FIRST_BYTES: usize = 64 << 10;

/// A leader with corrupt files waits this long before each snapshot, which will probably be rejected.
/// It still tries, because a compaction may have dropped the corrupt table.
const CORRUPT_SNAPSHOT_DELAY: Duration = Duration::from_secs(30);

type CallError = RPCError<TypeConfig>;
pub(super) type AppendResult = Result<openraft::raft::AppendResult<TypeConfig>, CallError>;

/// Creates the clients that one replica uses to reach its peers.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) cluster: Uuid,
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) transport: Arc<dyn Transport>,
    /// How long a follower may take to respond to an AppendEntries request that it has received.
    pub(super) append_timeout: Duration,
    /// The nodes' health reports, which extend that timeout for followers with slow disks.
    pub(super) health: Arc<OnceLock<Arc<HealthTable>>>,
    /// True while this replica is a leader without a quorum and suppresses AppendEntries: see
    /// `replica/heartbeat.rs`.
    pub(super) silent: Arc<AtomicBool>,
    /// Notified when a read on another node is waiting for the commit index.
    pub(super) commit_wanted: Arc<CommitDemand>,
    /// The highest commit index sent to any follower.
    pub(super) announced: Arc<AnnouncedCommit>,
    /// The requests that followers have acknowledged, for lease reads.
    pub(super) acknowledgements: Arc<Acknowledgements>,
    /// The leadership transfer that no successor has accepted yet.
    pub(super) transfer_attempts: Arc<TransferAttempts>,
    /// In-flight snapshot transfers.
    pub(super) copies: Arc<SnapshotTransfers>,
    /// The directory for outgoing checkpoints, on the file system `fs`.
    pub(super) outbox: PathBuf,
    pub(super) fs: Arc<dyn FileSystem>,
}

impl Network {
    fn client(&self, target: ReplicaId, node: &NodeName, lane: Lane) -> Peer {
        let Self { cluster, group, replica: from, .. } = *self;
        let envelope = Envelope { cluster, group, from, to: target };
        Peer {
            envelope,
            node: node.clone(),
            lane,
            network: self.clone(),
            heartbeats: Mutex::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: ReplicaId, node: &NodeName) -> Peer {
        self.client(target, node, Lane::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: ReplicaId, node: &NodeName) -> Peer {
        self.client(target, node, Lane::Control)
    }
}

/// A client for a replica on another node.
pub(super) struct Peer {
    envelope: Envelope,
    node: NodeName,
    lane: Lane,
    network: Network,
    /// The mutex only makes the client `Sync`.
    heartbeats: Mutex<PendingHeartbeats>,
}

impl Peer {
    /// Sends the request immediately. The returned future waits for the reply.
    fn call(
        &self,
        lane: Lane,
        request: &Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        self.network.transport.call(&self.node, lane, request.encode(&self.envelope), timeout)
    }

    /// Sends an AppendEntries request immediately, unless this leader has lost its quorum and is
    /// suppressing such requests. The returned future waits for the response.
    fn append(
        &self,
        request: AppendRequest,
        timeout: Duration,
    ) -> impl Future<Output = AppendResult> + Send + use<> {
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let follower = self.envelope.to;
        let leader = request.vote.leader_id;
        let sent = Instant::now();
        let reply = if self.network.silent.load(Ordering::Acquire) {
            let why = "this leader has lost its quorum and has paused replication".to_owned();
            Box::pin(ready(Err(Failure::Unreachable(why))))
        } else {
            self.network.announced.note(request.leader_commit);
            self.call(self.lane, &Request::Append(request), timeout)
        };

        let acknowledgements = Arc::clone(&self.network.acknowledgements);
        async move {
            let reply = append_reply(reply.await)?;
            if !matches!(reply, AppendReply::HigherVote(_)) {
                acknowledgements.record(follower, leader, sent);
            }
            Ok(append_result(reply, previous, last))
        }
    }

    /// Like [`Self::append`], but `timeout` excludes the time in transit.
    fn replicate(
        &self,
        request: AppendRequest,
        timeout: Duration,
    ) -> impl Future<Output = AppendResult> + Send {
        // Boxed, because the pipeline moves the returned future several times.
        let call = Box::pin(self.append(request, TRANSFER_MAX));
        let lane =
            PeerLane { transport: &*self.network.transport, node: &self.node, lane: self.lane };
        let reply = lane.reply(call, timeout, |rounds| rounds < 2);
        reply.map(|reply| reply.map_err(|failure| unreachable(&failure))?)
    }

    /// Returns the result of a large `request` if empty requests can determine it: the follower
    /// lacks the preceding entry, or already has the last entry.
    async fn probe(&self, request: &AppendRequest, timeout: Duration) -> Option<AppendResult> {
        // Omit the commit index, because the follower may have conflicting entries after `prev_log_id`.
        let has_entry = |prev_log_id| {
            let vote = request.vote;
            self.replicate(
                AppendRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None },
                timeout,
            )
        };
        let preceding = has_entry(request.prev_log_id).await;
        if !matches!(preceding, Ok(Ok(_))) {
            return Some(preceding);
        }

        if injected_bugs::is(Bug::FixedTransferTimeout) {
            return None;
        }
        let last = has_entry(Some(request.entries.last()?.log_id)).await;
        let is_missing = matches!(last, Ok(Err(AppendError::Conflict { .. })));
        (!is_missing).then_some(last)
    }

    /// Sends a heartbeat. Returns within `limit`, because openraft sends the next one only then.
    async fn heartbeat(&mut self, request: AppendRequest, limit: Duration) -> AppendResult {
        debug_assert!(request.entries.is_empty(), "entries need their own acknowledgement");
        let call = self.append(request, self.network.append_timeout);
        if injected_bugs::is(Bug::IgnoredLateHeartbeat) {
            return call.await;
        }

        let response = timeout(limit, self.heartbeats.get_mut().next_response(call)).await;
        response.map_err(|elapsed| unreachable(&elapsed))?
    }

    /// Pipelines `requests` and returns their results in order.
    fn answers<'s>(
        &'s self,
        requests: BoxStream<'static, AppendRequest>,
        timeout: Duration,
    ) -> impl Stream<Item = AppendResult> + Send + 's {
        // Probe one request at a time until the follower needs one, and pipeline the rest.
        let parts = stream::unfold(Some(requests), move |requests| async move {
            let mut requests = requests?;
            let first = requests.next().await?;
            let is_large =
                first.entries.iter().map(entry_bytes).sum::<usize>() >= PROBE_FIRST_BYTES;
            if is_large && let Some(result) = Box::pin(self.probe(&first, timeout)).await {
                let rest = matches!(result, Ok(Ok(_))).then_some(requests);
                return Some((stream::once(ready(result)).boxed(), rest));
            }

            let requests = stream::once(ready(first)).chain(requests);
            let replies = requests.map(move |request| self.replicate(request, timeout));
            Some((replies.buffered(WINDOW).boxed(), None))
        });
        parts.flatten()
    }

    /// Returns how long the follower may need to sync an entry. An entry can wait for two syncs,
    /// because one may have just started.
    fn sync_allowance(&self) -> Duration {
        let health = self.network.health.get().and_then(|table| table.peer(&self.node));
        let latency = health.unwrap_or_default().sample.sync_latency;
        latency.min(self.network.append_timeout * 2) * 2
    }

    /// Sends a checkpoint of `snapshot` through `directory`, and returns the follower's vote.
    ///
    /// The files are sent without decoding them, and the follower verifies them. Any failure except an
    /// unreachable follower can therefore mean that a local file is corrupt.
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &SnapshotData,
        directory: &Path,
    ) -> Result<Vote, String> {
        let suspicion = &snapshot.state().suspicion;
        if suspicion.is_confirmed() {
            sleep(CORRUPT_SNAPSHOT_DELAY).await;
        }

        blocking(|| remove_files(&*self.network.fs, directory)).map_err(|it| it.to_string())?;
        if let Err(error) = blocking(|| snapshot.checkpoint(directory)) {
            suspicion.raise();
            return Err(error.to_string());
        }

        let header = Request::Snapshot(vote).encode(&self.envelope);
        let copy = SnapshotTransfer::begin(&self.network.copies, self.envelope.to);
        let progress = Arc::clone(&copy.progress);
        let transport = &self.network.transport;
        let sent = transport.send_files(&self.node, header, directory.to_owned(), progress).await;

        let is_reachable = !matches!(sent, Err(Failure::Unreachable(_)));
        match reply(sent) {
            Ok(Reply::Installed(vote)) => {
                self.network.copies.arrived.iter().for_each(prometheus::IntCounter::inc);
                Ok(vote)
            }
            Ok(other) => Err(format!("{other:?}")),
            Err(error) => {
                if is_reachable {
                    suspicion.raise();
                }
                Err(error.to_string())
            }
        }
    }

    async fn ask(&self, request: Request, option: &RPCOption) -> Result<Reply, CallError> {
        reply(self.call(Lane::Control, &request, option.soft_ttl()).await)
    }

    async fn ask_vote(&self, request: Request, option: &RPCOption) -> Result<VoteReply, CallError> {
        match self.ask(request, option).await? {
            Reply::Vote(reply) => Ok(reply),
            other => Err(unexpected(&other)),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(&mut self, request: AppendRequest, option: RPCOption) -> AppendResult {
        self.append(request, option.soft_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResult>, CallError>>
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        if self.lane == Lane::Control {
            let limit = option.hard_ttl();
            let replies = stream::unfold((self, input), move |(peer, mut input)| async move {
                let reply = peer.heartbeat(input.next().await?, limit).await;
                Some((reply, (peer, input)))
            });
            return Box::pin(ready(Ok(replies.boxed())));
        }

        let timeout = self.network.append_timeout + self.sync_allowance();
        let requests = delay_commit_only(input, Arc::clone(&self.network.commit_wanted)).boxed();
        let replies = self
            .answers(requests, timeout)
            // The first failure ends the stream, because later replies are meaningless.
            .scan(false, |failed, reply| {
                let next = (!*failed).then_some(reply);
                *failed = !matches!(next, Some(Ok(Ok(_))));
                ready(next)
            });
        let replies: BoxStream<'s, _> = Box::pin(replies);
        Box::pin(ready(Ok(replies)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteReply, CallError> {
        self.ask_vote(Request::Vote(request), &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteReply, CallError> {
        self.ask_vote(Request::PreVote(request), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let directory =
            self.network.outbox.join(format!("{}-{}", self.envelope.group.0, self.envelope.to));
        let sent = tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, &snapshot.snapshot, &directory) => sent.map_err(|why| {
                let message = format!("the snapshot was not sent: {why}");
                Unreachable::<TypeConfig>::from_string(message).into()
            }),
        };

        // If the removal fails, it is retried before the next checkpoint is created.
        let _ = blocking(|| remove_files(&*self.network.fs, &directory));
        sent.map(SnapshotResponse::new)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferRequest,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, CallError> {
        let expected = request.last_log_id().copied();
        let term = request.from_leader().leader_id.term;
        // openraft notifies every voter.
        let is_successor = *request.to_node_id() == self.envelope.to;
        let attempts = &self.network.transfer_attempts;
        if is_successor {
            attempts.expire_after(term, &self.node, option.hard_ttl());
        }

        let call = self.call(Lane::Control, &Request::Transfer(request), option.hard_ttl());
        let reply = reply(call.await);
        match &reply {
            _ if !is_successor => {}
            Ok(Reply::Transferred(true)) => attempts.record_acceptance(term),
            _ => attempts.expire_after(term, &self.node, Duration::ZERO),
        }

        match reply? {
            Reply::Transferred(true) => Ok(Ok(())),
            Reply::Transferred(false) => {
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual: None }))
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// The highest commit index that this leader has sent to any follower.
///
/// A replica responds to its client once it has applied the entry that it proposed. By then that
/// replica may have become a follower, and may have learned the commit index from a new leader that
/// has not applied the entry yet. For linearizability, a leader's reads therefore wait until it has
/// applied the highest commit index that it has sent (`replica/quorum.rs`).
#[derive(Debug, Default)]
pub(super) struct AnnouncedCommit(Mutex<Option<LogId>>);

impl AnnouncedCommit {
    fn note(&self, committed: Option<LogId>) {
        let mut last = self.0.lock();
        *last = committed.max(*last);
    }

    /// Returns the highest commit index sent so far.
    pub(super) fn last(&self) -> Option<LogId> {
        *self.0.lock()
    }
}

/// Decodes a reply for openraft. Failures are reported as "unreachable", which makes openraft back
/// off before it retries.
fn reply(reply: Result<Bytes, Failure>) -> Result<Reply, CallError> {
    let bytes = reply.map_err(|failure| unreachable(&failure))?;
    let reply = Reply::decode(&bytes).ok_or_else(|| {
        NetworkError::from_string("malformed reply or unsupported message version")
    })?;
    match reply {
        Reply::Refused(Rejection::NotHere(why) | Rejection::Failed(why)) => Err(unreachable(&why)),
        other => Ok(other),
    }
}

fn append_reply(result: Result<Bytes, Failure>) -> Result<AppendReply, CallError> {
    if injected_bugs::is(Bug::CommitWithoutQuorum) && result.is_err() {
        return Ok(AppendReply::Success);
    }
    match reply(result)? {
        Reply::Append(reply) => Ok(reply),
        other => Err(unexpected(&other)),
    }
}

fn unreachable(why: &dyn std::fmt::Display) -> CallError {
    Unreachable::from_string(why.to_string()).into()
}

fn unexpected(reply: &Reply) -> CallError {
    unreachable(&format!("unexpected reply {reply:?}"))
}

/// Converts an AppendEntries reply to openraft's result. `previous` and `last` are the log ids
/// before and at the end of the request.
fn append_result(
    reply: AppendReply,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> openraft::raft::AppendResult<TypeConfig> {
    match reply {
        AppendReply::Success => Ok(last),
        AppendReply::Conflict => match previous {
            Some(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            // Nothing can conflict with the start of the log, so resend from there.
            None => Ok(None),
        },
        AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::peers::Progress;
    use kvstore_storage::util::fs::RealFileSystem;

    use super::*;
    use crate::raft::log::tests::entry;

    /// A mock transport that records all requests, and responds like a follower.
    struct Replies {
        last_index: Mutex<u64>,
        sent: Mutex<Vec<AppendRequest>>,
    }

    impl Transport for Replies {
        fn call(
            &self,
            _: &NodeName,
            _: Lane,
            message: Bytes,
            _: Duration,
        ) -> BoxFuture<'static, Result<Bytes, Failure>> {
            let (_, request) = Request::decode(&message).expect("a request");
            let Request::Append(request) = request else { panic!("only appends are sent") };
            let previous = request.prev_log_id.expect("the log is not empty").index;
            let mut last_index = self.last_index.lock();
            let reply = if previous <= *last_index {
                *last_index = (*last_index).max(previous + request.entries.len() as u64);
                AppendReply::Success
            } else {
                AppendReply::Conflict
            };

            self.sent.lock().push(request);
            Box::pin(ready(Ok(Reply::Append(reply).encode())))
        }

        fn send_files(
            &self,
            _: &NodeName,
            _: Bytes,
            _: PathBuf,
            _: Arc<Progress>,
        ) -> BoxFuture<'static, Result<Bytes, Failure>> {
            panic!("no files are sent")
        }
    }

    /// Builds a request that carries entry `index` with a payload of `bytes`.
    fn request(index: u64, bytes: usize) -> AppendRequest {
        AppendRequest {
            vote: Vote::new_committed(1, entry(1, index, 0).log_id.leader_id.node_id),
            prev_log_id: Some(entry(1, index - 1, 0).log_id),
            entries: vec![entry(1, index, bytes)],
            leader_commit: Some(entry(1, index, 0).log_id),
        }
    }

    /// Streams `requests` to a peer. Returns the previous log index and entry count of each request
    /// on the wire, and the number of responses.
    async fn sent(last_index: u64, requests: Vec<AppendRequest>) -> (Vec<(u64, usize)>, usize) {
        let replies =
            Arc::new(Replies { last_index: Mutex::new(last_index), sent: Mutex::default() });
        let network = Network {
            cluster: Uuid::nil(),
            group: GroupId(0),
            replica: 1,
            transport: Arc::clone(&replies) as Arc<dyn Transport>,
            append_timeout: Duration::from_secs(1),
            health: Arc::default(),
            silent: Arc::default(),
            announced: Arc::default(),
            acknowledgements: Arc::default(),
            transfer_attempts: Arc::default(),
            copies: Arc::default(),
            commit_wanted: Arc::default(),
            outbox: PathBuf::new(),
            fs: Arc::new(RealFileSystem),
        };
        let mut peer = network.client(2, &NodeName("n2".to_owned()), Lane::Entries);
        let option = RPCOption::new(Duration::from_secs(1));
        let answers = peer.stream_append(stream::iter(requests), option).await.expect("it begins");
        let answers = answers.count().await;
        let sent = std::mem::take(&mut *replies.sent.lock());
        let before = |request: &AppendRequest| request.prev_log_id.expect("there is one").index;
        let sent = sent.iter().map(|request| (before(request), request.entries.len())).collect();
        (sent, answers)
    }

    #[tokio::test]
    async fn large_request_is_sent_only_if_the_follower_needs_it() {
        let large = || vec![request(5, PROBE_FIRST_BYTES), request(6, PROBE_FIRST_BYTES)];
        let (asked, answers) = sent(3, large()).await;
        assert_eq!((asked, answers), (vec![(4, 0)], 1));
        let (asked, answers) = sent(4, large()).await;
        assert_eq!((asked, answers), (vec![(4, 0), (5, 0), (4, 1), (5, 1)], 2));
        let (asked, answers) = sent(5, large()).await;
        assert_eq!((asked, answers), (vec![(4, 0), (5, 0), (5, 0), (6, 0), (5, 1)], 2));
    }

    #[tokio::test]
    async fn stream_has_no_result_after_its_first_failure() {
        let (asked, answers) = sent(3, vec![request(5, 10), request(6, 10)]).await;
        assert_eq!((asked, answers), (vec![(4, 1), (5, 1)], 1));
    }

    #[tokio::test]
    async fn small_request_is_sent_at_once() {
        let requests = vec![request(5, 100), request(6, PROBE_FIRST_BYTES)];
        let (asked, answers) = sent(4, requests).await;
        assert_eq!((asked, answers), (vec![(4, 1), (5, 1)], 2));
    }
}
