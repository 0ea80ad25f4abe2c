//! Grants leases, attaches keys, renews some of the leases, and then revokes each or lets it expire.
//! `journal` checks after the run that no lease ended early.

use std::rc::Rc;

use bytes::Bytes;
use futures::stream;
use kvstore_api::etcd::EtcdService;
use kvstore_core::access::{Caller, Permission, allow};
use kvstore_core::command::LeaseScope;
use kvstore_core::types::LeaseId;
use kvstore_net::proto::etcd::etcdserverpb::lease_client::LeaseClient;
use kvstore_net::proto::etcd::etcdserverpb::lease_server::{Lease as _, LeaseServer};
use kvstore_net::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseRevokeRequest,
};
use tonic::{Response, Status};

use super::journal::Lease;
use super::requests::{call, put, random_key, revision, txn};
use super::{Client, Profile, Shared, Step, Workload};

/// The shortest TTL that etcd grants.
const TTL_SECONDS: u8 = 2;
const TTL_MS: u64 = TTL_SECONDS as u64 * 1_000;

pub(super) struct Leases(pub(super) Rc<Shared>);

impl Workload for Leases {
    fn profile(&self) -> Profile {
        let required = &["etcd: leased put", "etcd: renewal", "etcd: revocation"];
        Profile { clients: 2, think_ms: 600, required }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let Some(id) = self.0.grant(client).await else { return Ok(()) };

            // No other client overwrites the second key, so that some leases end with keys.
            let private = Bytes::from(format!("lease/{id}"));
            let puts = [put(world, random_key(world), id), put(world, private, id)];
            if self.0.send(client, txn(puts)).await.is_ok() {
                world.count("etcd: leased put");
            }

            if world.one_in(2) {
                world.sleep_ms(0..TTL_MS / 2).await;
                self.renew(client, id).await;
            }
            if world.one_in(2) {
                world.sleep_ms(0..200).await;
                self.revoke(client, id).await;
            } else if id % 4 == 0 {
                self.revoke_as_tenant(client, id).await;
            }
            Ok(())
        })
    }
}

impl Shared {
    /// Grants a lease, and returns its id unless the grant fails.
    pub(super) async fn grant(&self, client: &Client<'_>) -> Option<i64> {
        let world = client.world;
        let id = world.unique().cast_signed() * world.pick(&[1, -1]);
        let expiry_ms = world.now().ms + TTL_MS;
        let lease = Lease { expiry_ms, is_revocation_sent: false, revoked_at: None };
        self.journal.borrow_mut().leases.insert(id, lease);

        let grant = LeaseGrantRequest { id, ttl: TTL_SECONDS.into() };
        call(client, grant, async |it, request| it.lease_grant(request).await).await.ok()?;
        Some(id)
    }
}

impl Leases {
    async fn renew(&self, client: &Client<'_>, id: i64) {
        let sent_ms = client.world.now().ms;
        let renewed = call(client, LeaseKeepAliveRequest { id }, keep_alive_once).await;

        if renewed.is_ok_and(|response| response.ttl > 0) {
            client.world.count("etcd: renewal");
            self.update(id, |lease| lease.expiry_ms = sent_ms + TTL_MS);
        }
    }

    async fn revoke(&self, client: &Client<'_>, id: i64) {
        self.update(id, |lease| lease.is_revocation_sent = true);

        let request = LeaseRevokeRequest { id };
        let revoked = call(client, request, async |it, request| it.lease_revoke(request).await);
        if let Ok(response) = revoked.await {
            client.world.count("etcd: revocation");
            self.0.history.see(revision(response.header));
            self.update(id, |lease| lease.revoked_at = Some(revision(response.header)));
        }
    }

    /// Sends a revocation that succeeds only if the lease's shared key has been replaced. All replicas
    /// must agree on that.
    async fn revoke_as_tenant(&self, client: &Client<'_>, id: i64) {
        self.update(id, |lease| lease.is_revocation_sent = true);

        let lease = LeaseId::new(id.cast_unsigned()).expect("a granted id");
        let revoked = client.call(async |node, call| {
            let router = node.api.router(allow(&Caller::OPEN, Permission::Known)?);
            let user = LeaseScope::user("", &["lease/".to_owned()]);
            Ok(router.etcd_revoke(lease, user, call.deadline).await)
        });
        if let Ok(Ok(revision)) = revoked.await {
            self.0.history.see(revision.cast_signed());
            self.update(id, |lease| lease.revoked_at = Some(revision.cast_signed()));
        }
    }

    fn update(&self, id: i64, change: impl FnOnce(&mut Lease)) {
        change(self.0.journal.borrow_mut().leases.get_mut(&id).expect("the grant was recorded"));
    }
}

/// Opens a keep-alive stream for one request.
async fn keep_alive_once(
    service: &EtcdService,
    request: tonic::Request<LeaseKeepAliveRequest>,
) -> Result<Response<LeaseKeepAliveResponse>, Status> {
    let mut grpc = LeaseClient::new(LeaseServer::new(service.clone()));
    let requests = stream::iter([request.into_inner()]);

    let response = grpc.lease_keep_alive(requests).await?.into_inner().message().await?;
    response.map(Response::new).ok_or_else(|| Status::internal("a renewal has no response"))
}
