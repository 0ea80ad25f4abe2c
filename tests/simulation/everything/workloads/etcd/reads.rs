//! Current, historical and paged ranges, and the compactions that end historical reads. `journal`
//! checks the responses after the run, and this file checks the errors.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use kvstore_net::proto::etcd::etcdserverpb::kv_server::Kv;
use kvstore_net::proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
use kvstore_net::proto::etcd::etcdserverpb::response_op::Response;
use kvstore_net::proto::etcd::etcdserverpb::{
    CompactionRequest, HashKvRequest, RangeRequest, RangeResponse,
};

use super::requests::{Failure, all_keys, call, random_span, range, revision, txn};
use super::{Check, Client, Profile, Shared, Step, Workload};

pub(super) struct Reads {
    shared: Rc<Shared>,
    /// The highest compaction that was acknowledged.
    compacted: Cell<i64>,
    /// The first hash that any replica returned for each revision.
    hashes: RefCell<BTreeMap<i64, u32>>,
}

impl Workload for Reads {
    fn profile(&self) -> Profile {
        let required = &[
            "etcd: range",
            "etcd: historical range",
            "etcd: next page",
            "etcd: compaction",
            "etcd: compacted range",
        ];
        Profile { clients: 2, think_ms: 200, required }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let span = if world.one_in(3) { all_keys() } else { random_span(world) };
            let request = RangeRequest { serializable: world.one_in(4), ..range(span) };
            let past = self.shared.past_revision(world);

            match world.random(0..14) {
                0..3 => self.read(client, request, "etcd: range").await.map(drop),
                3..8 => self
                    .read(
                        client,
                        RangeRequest { revision: past, ..request },
                        "etcd: historical range",
                    )
                    .await
                    .map(drop),
                8..11 => self.read_pages(client, request).await,
                11 => self.compare_hashes(client, past).await,
                _ => self.compact(client, past).await,
            }
        })
    }
}

impl Reads {
    pub(super) const fn new(shared: Rc<Shared>) -> Self {
        Self { shared, compacted: Cell::new(0), hashes: RefCell::new(BTreeMap::new()) }
    }

    /// Returns the revision of the response and the response, unless the read fails.
    async fn read(
        &self,
        client: &Client<'_>,
        request: RangeRequest,
        event: &'static str,
    ) -> Check<Option<(i64, RangeResponse)>> {
        let must_fail =
            !request.serializable && (1..self.compacted.get()).contains(&request.revision);

        match self.shared.send(client, txn([Request::RequestRange(request.clone())])).await {
            Ok((current, _)) if must_fail || current < request.revision => {
                Err(format!("{request:?} succeeded at {current}, but its revision is not readable"))
            }
            Ok((current, mut response)) => {
                client.world.count(event);
                let Some(Response::ResponseRange(page)) = response.responses.remove(0).response
                else {
                    return Err(format!("{request:?} got the wrong kind of response"));
                };
                Ok(Some((current, page)))
            }
            Err(Failure::Compacted) => {
                client.world.count("etcd: compacted range");
                self.shared.check_compacted(client, request.revision).map(|()| None)
            }
            Err(Failure::FutureRevision) if !request.serializable => Err(format!(
                "{request:?} was rejected as a future revision, which a client has seen"
            )),
            Err(_) => Ok(None),
        }
    }

    /// Reads a range as Kubernetes does: all pages have the revision of the first page.
    async fn read_pages(&self, client: &Client<'_>, request: RangeRequest) -> Check {
        let mut request = RangeRequest { limit: client.world.random(1..=2), ..request };
        let mut event = "etcd: range";

        while let Some((current, page)) = self.read(client, request.clone(), event).await?
            && let Some(last) = page.kvs.last().filter(|_| page.more)
        {
            event = "etcd: next page";
            request.key = [&last.key[..], b"\0"].concat().into();
            if request.revision == 0 {
                request.revision = current;
            }
            client.world.sleep_ms(0..60).await;
        }
        Ok(())
    }

    /// Hashes `revision` on two random nodes.
    async fn compare_hashes(&self, client: &Client<'_>, revision: i64) -> Check {
        for _ in 0..2 {
            let request = HashKvRequest { revision };
            let hashed = call(client, request, async |it, request| it.hash_kv(request).await).await;
            let Ok(hashed) = hashed else { continue };

            client.world.count("etcd: hash");
            let first =
                *self.hashes.borrow_mut().entry(hashed.hash_revision).or_insert(hashed.hash);
            if hashed.hash != first {
                return Err(format!("{hashed:?} differs from the earlier hash {first}"));
            }
        }
        Ok(())
    }

    async fn compact(&self, client: &Client<'_>, target: i64) -> Check {
        let must_fail = target <= self.compacted.get();
        let request = CompactionRequest { revision: target, physical: false };

        match call(client, request, async |it, request| it.compact(request).await).await {
            Ok(_) if must_fail => Err(format!("revision {target} was compacted twice")),
            Ok(response) => {
                client.world.count("etcd: compaction");
                self.shared.history.see(revision(response.header));
                self.compacted.set(self.compacted.get().max(target));
                Ok(())
            }
            Err(Failure::Compacted) => self.shared.check_compacted(client, target - 1),
            Err(Failure::FutureRevision) => {
                Err(format!("Compact does not know revision {target}, which a client has seen"))
            }
            Err(_) => Ok(()),
        }
    }
}
