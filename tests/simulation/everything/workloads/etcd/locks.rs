//! Clients compete for one lock. Some cancel their wait, and some leave the lock to expire. After the
//! run, each winner's key must be the oldest of the queue at the revision of its response.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvstore_api::etcd::EtcdService;
use kvstore_net::proto::etcd::etcdserverpb::PutRequest;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::v3lockpb::lock_server::Lock as _;
use kvstore_net::proto::etcd::v3lockpb::{LockRequest, UnlockRequest};
use tokio::time::timeout;
use tonic::Status;

use super::history::index;
use super::journal::Operation;
use super::requests::{call, delete, revision, txn};
use super::{Client, Profile, Shared, Step, Workload};

const NAME: &str = "lock";

pub(super) struct Locks {
    shared: Rc<Shared>,
    /// The key and the revision of each successful Lock call.
    wins: RefCell<Vec<(Bytes, i64)>>,
}

impl Workload for Locks {
    fn profile(&self) -> Profile {
        Profile { clients: 2, think_ms: 600, required: &["etcd: lock"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let Some(lease) = self.shared.grant(client).await else { return Ok(()) };
            self.expect_writes(lease);

            let wait = Duration::from_millis(world.random(100..2_000));
            let lock = async |service: &EtcdService, request: tonic::Request<LockRequest>| {
                let response = timeout(wait, service.lock(request)).await;
                response.unwrap_or_else(|_| Err(Status::deadline_exceeded("cancelled")))
            };
            let request = LockRequest { name: NAME.into(), lease };
            let Ok(won) = call(client, request, lock).await else { return Ok(()) };

            world.count("etcd: lock");
            self.shared.history.see(revision(won.header));
            self.wins.borrow_mut().push((won.key.clone(), revision(won.header)));

            world.sleep_ms(0..500).await;
            if !world.one_in(4) {
                // If the call fails, the lease releases the lock.
                let request = UnlockRequest { key: won.key };
                let _ = call(client, request, async |it, request| it.unlock(request).await).await;
            }
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let states = self.shared.history.states.borrow();
            for (key, revision) in self.wins.borrow().iter() {
                let records = states[index(*revision)].values();
                let queue = records.filter(|record| record.key.starts_with(NAME.as_bytes()));
                let oldest = queue.min_by_key(|record| record.create_revision);

                let Some(holder) = oldest.filter(|record| record.key == key) else {
                    return Err(format!("{key:?} won at {revision}, but {oldest:?} held the lock"));
                };
                if holder.create_revision < *revision {
                    client.world.count("etcd: contended lock");
                }
            }
            Ok(())
        })
    }
}

impl Locks {
    pub(super) fn new(shared: Rc<Shared>) -> Self {
        Self { shared, wins: RefCell::default() }
    }

    /// Lets the journal attribute the creation and the deletion of the lease's key in the queue.
    fn expect_writes(&self, lease: i64) {
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from(format!("{NAME}/{sign}{:x}", lease.unsigned_abs()));
        let put = PutRequest { key: key.clone(), lease, ..PutRequest::default() };

        let floor = self.shared.history.seen.get();
        for write in [Request::RequestPut(put), delete((key, Bytes::new()), false)] {
            self.shared.record(Operation { txn: txn([write]), floor, outcome: None });
        }
    }
}
