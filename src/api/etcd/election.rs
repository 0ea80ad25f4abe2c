//! etcd's Election service. An election is a lock (`lock.rs`) whose keys have values: the first
//! candidate is the leader.

use std::collections::VecDeque;

use futures::stream;
use kvstore_core::access::Permission;
use kvstore_core::command::etcd::{EtcdOperation, EtcdTxn, KeySpan, Operand, Record, Revision};
use kvstore_core::operations::Rpc;
use kvstore_net::proto::etcd::v3electionpb::election_server::Election;
use kvstore_net::proto::etcd::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use tonic::{Request, Response, Status};

use super::convert::{key_bytes, key_value, readable, stored_key, stored_value, writable};
use super::lease::lease_id;
use super::lock::{
    DEFAULT_TTL, delete_if_created_at, equals, first_of, last_records, put_operation, queue_span,
    run, single_key,
};
use super::watch::RangeObserver;
use super::{EtcdService, Reply, etcd_methods};
use crate::etcd::paths::KEPT_BUFFER_BYTES;
use crate::grpc::buffers::{ResponseStream, streaming};

const NOT_LEADER: &str = "election: not leader";
const NO_LEADER: &str = "election: no leader";
const MISSING_LEADER: &str = "\"leader\" field must be provided";

/// The state of an Observe stream.
struct Observation {
    observer: RangeObserver,
    queue: KeySpan,
    watched: Watched,
    /// The leader's values from one batch of events, with their revisions.
    ready: VecDeque<(Revision, Record)>,
}

/// What an Observe stream currently watches.
enum Watched {
    /// Nothing, because the leader must be read.
    Nothing,
    /// The empty queue, whose first key will be the leader.
    Queue,
    /// The leader's key.
    Leader,
}

impl Election for EtcdService {
    type ObserveStream = ResponseStream<LeaderResponse>;

    etcd_methods! {
        campaign(CampaignRequest) -> CampaignResponse = serve_campaign;
        proclaim(ProclaimRequest) -> ProclaimResponse = serve_proclaim;
        leader(LeaderRequest) -> LeaderResponse = serve_leader;
        observe(LeaderRequest) -> ResponseStream<LeaderResponse> = serve_observe;
        resign(ResignRequest) -> ResignResponse = serve_resign;
    }
}

impl EtcdService {
    async fn serve_campaign(&self, request: Request<CampaignRequest>) -> Reply<CampaignResponse> {
        let interruption = self.interruption(&request);
        let (CampaignRequest { name, lease, value }, call) = self.call(request)?;

        // etcd would declare a candidate elected whose lease has ended while it waited.
        let winner = self.wait_in_queue(&name, lease, Some(value), &call, interruption).await?;
        let winner = winner.ok_or_else(|| Status::unknown(NOT_LEADER))?;

        let leader = LeaderKey {
            name,
            key: key_bytes(winner.key),
            rev: winner.create_revision.cast_signed(),
            lease: winner.lease.get().cast_signed(),
        };
        Ok(Response::new(CampaignResponse {
            header: self.header(winner.joined_at),
            leader: Some(leader),
        }))
    }

    async fn serve_proclaim(&self, request: Request<ProclaimRequest>) -> Reply<ProclaimResponse> {
        let (request, call) = self.call(request)?;
        let key = request.leader.as_ref().map_or_default(|leader| &leader.key[..]);
        let subject = call.etcd_subject(key).writing(key.len() + request.value.len());
        self.observed(Rpc::Txn, subject, async {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
            let span = single_key(&leader.key)?;
            let key = stored_key(&leader.key, self.api.limits())?;
            let value = stored_value(request.value, self.api.limits())?;
            let router = self.authorize(&call.caller, Permission::Write(&key))?;

            // A key without a lease would never be deleted if its leader failed.
            let lease = match lease_id(leader.lease) {
                Some(lease) => lease,
                None => self.grant(None, DEFAULT_TTL, &call).await?.0,
            };
            let txn = EtcdTxn {
                comparisons: vec![equals(span, Operand::CreateRevision(leader.rev))],
                ..EtcdTxn::of(put_operation(key, value, lease))
            };

            match run(self, router, txn, &call).await? {
                (revision, result) if result.succeeded => {
                    Ok(Response::new(ProclaimResponse { header: self.header(revision) }))
                }
                _ => Err(Status::unknown(NOT_LEADER)),
            }
        })
        .await
    }

    async fn serve_leader(&self, request: Request<LeaderRequest>) -> Reply<LeaderResponse> {
        let (request, call) = self.call(request)?;
        let read = self.observed(Rpc::Txn, call.etcd_subject(&request.name).writing(0), async {
            let queue = queue_span(&request.name);
            let router = self.authorize(&call.caller, readable(&call.caller, &queue))?;
            run(self, router, read_leader(queue), &call).await
        });

        let (revision, result) = read.await?;
        let [leader] = last_records(result);
        let leader = leader.ok_or_else(|| Status::unknown(NO_LEADER))?;
        Ok(Response::new(call.memory.hold(self.leader_response(revision, leader))))
    }

    #[expect(clippy::unused_async, reason = "all handlers return a future")]
    async fn serve_observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Reply<ResponseStream<LeaderResponse>> {
        let interruption = self.interruption(&request);
        let (request, call) = self.call(request)?;
        let queue = queue_span(&request.name);
        let observer = RangeObserver::new(self, &call, queue.clone(), interruption)?;

        let state = Box::new(Observation {
            observer,
            queue,
            watched: Watched::Nothing,
            ready: VecDeque::new(),
        });
        let responses = stream::try_unfold((self.clone(), state), |(service, mut state)| async {
            let (revision, leader) = state.next().await?;
            Ok(Some((service.leader_response(revision, leader), (service, state))))
        });
        Ok(streaming(self.api.counted("grpc", responses), KEPT_BUFFER_BYTES))
    }

    async fn serve_resign(&self, request: Request<ResignRequest>) -> Reply<ResignResponse> {
        let (request, call) = self.call(request)?;
        let key = request.leader.as_ref().map_or_default(|leader| &leader.key[..]);
        let subject = call.etcd_subject(key);
        self.observed(Rpc::Txn, subject, async {
            let leader = request.leader.ok_or_else(|| Status::unknown(MISSING_LEADER))?;
            let span = single_key(&leader.key)?;
            let router = self.authorize(&call.caller, writable(&call.caller, &span))?;

            let (revision, _) =
                run(self, router, delete_if_created_at(span, leader.rev), &call).await?;
            Ok(Response::new(ResignResponse { header: self.header(revision) }))
        })
        .await
    }

    fn leader_response(&self, revision: Revision, leader: Record) -> LeaderResponse {
        LeaderResponse { header: self.header(revision), kv: Some(key_value(leader)) }
    }
}

impl Observation {
    /// Waits for a new leader or a new value. Like etcd, this may skip a leader whose term has ended
    /// before it was read, but it always returns the latest value eventually.
    async fn next(&mut self) -> Result<(Revision, Record), Status> {
        loop {
            if let Some(leader) = self.ready.pop_front() {
                return Ok(leader);
            }

            match self.watched {
                Watched::Nothing => {
                    let (revision, result) =
                        self.observer.read(&read_leader(self.queue.clone())).await?;
                    if let [Some(leader)] = last_records(result) {
                        self.follow(revision, leader);
                    } else {
                        self.observer.watch(self.queue.clone(), revision);
                        self.watched = Watched::Queue;
                    }
                }
                Watched::Queue => {
                    let events = self.observer.next_events().await?;
                    let put = events.and_then(|events| {
                        events
                            .iter()
                            .find_map(|(revision, event)| Some((revision, event.current.clone()?)))
                    });
                    match put {
                        Some((revision, leader)) => self.follow(revision, leader),
                        None => self.watched = Watched::Nothing,
                    }
                }
                Watched::Leader => self.read_proclamations().await?,
            }
        }
    }

    fn follow(&mut self, revision: Revision, leader: Record) {
        self.observer.watch(KeySpan::One(leader.key.clone()), revision);
        self.watched = Watched::Leader;
        self.ready.push_back((revision, leader));
    }

    async fn read_proclamations(&mut self) -> Result<(), Status> {
        let Some(events) = self.observer.next_events().await? else {
            self.watched = Watched::Nothing;
            return Ok(());
        };

        for (revision, event) in events.iter() {
            let Some(leader) = &event.current else {
                self.watched = Watched::Nothing;
                break;
            };
            self.ready.push_back((revision, leader.clone()));
        }
        Ok(())
    }
}

fn read_leader(queue: KeySpan) -> EtcdTxn {
    EtcdTxn::of(EtcdOperation::Range(first_of(queue, false)))
}
