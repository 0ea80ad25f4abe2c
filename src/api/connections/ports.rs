//! Puts the middleware around the services of each port, and serves the port.
//!
//! These methods are not generic, so that hyper and the middleware are compiled in this optimized
//! crate instead of the unoptimized server crate.

use std::sync::Arc;

use kvstore_net::peers::PeerService;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tower::Layer;
use tower::layer::util::Stack;
use tower::util::Either;

use crate::connections::connection::Protocol;
use crate::connections::listen::{Listener, Shared};
use crate::connections::tls::{AcceptedStream, Kind};
use crate::{
    Admission, AdmissionLayer, Api, DirectRoute, EtcdPort, InFlight, OriginService, TraceLayer,
    Web, kv_service,
};

impl Listener {
    /// Serves the HTTP port until shutdown.
    pub fn serve_http(
        self,
        web: Web,
        traced: TraceLayer,
        protocol: Protocol,
        shared: &Shared,
    ) -> JoinHandle<()> {
        let service =
            move |accepted: &AcceptedStream| traced.layer(web.connection(accepted.is_tls));
        self.serve(service, protocol, shared)
    }

    /// Serves `routes` and the peer service on the gRPC port until shutdown.
    pub fn serve_grpc(
        self,
        api: &Api,
        routes: Routes,
        traced: TraceLayer,
        protocol: Protocol,
        shared: &Shared,
    ) -> JoinHandle<()> {
        let gate = Stack::new(api.gate(), traced);
        let dispatch = DirectRoute::to(kv_service(api));
        let peers = shared.lanes.service.clone();

        let service = grpc_service(&gate, routes, &dispatch, peers, &shared.in_flight);
        let service = move |accepted: &AcceptedStream| OriginService::grpc(service(accepted));
        self.serve(service, protocol, shared)
    }

    /// Serves the client port or the metrics port of etcd mode until shutdown.
    pub fn serve_etcd(
        self,
        port: EtcdPort,
        traced: TraceLayer,
        protocol: Protocol,
        shared: &Shared,
    ) -> JoinHandle<()> {
        let service =
            move |accepted: &AcceptedStream| traced.layer(port.connection(accepted.is_tls));
        self.serve(service, protocol, shared)
    }
}

/// Returns a function that selects the gRPC services for a connection. With TLS, a peer reaches
/// only the peer service, and a client reaches only the other services, through the authentication
/// gate. No client credential grants access to the peer service, which is only on the gRPC port.
pub(crate) fn grpc_service<G, R>(
    gate: &G,
    callers: Routes,
    dispatch: &dyn Fn(Routes) -> R,
    peers: PeerService,
    in_flight: &Arc<InFlight>,
) -> impl Fn(&AcceptedStream) -> Either<G::Service, Admission<Routes>> + Clone + Send + Sync + use<G, R>
where
    G: Layer<Admission<R>>,
    G::Service: Clone + Send + Sync,
{
    let admission = AdmissionLayer(Arc::clone(in_flight));
    let all = callers.clone().add_service(peers.clone().into_server());
    let all = gate.layer(admission.layer(dispatch(all)));
    let callers = gate.layer(admission.layer(dispatch(callers)));
    move |arrived| match &arrived.kind {
        Kind::Anybody => Either::Left(all.clone()),
        Kind::Caller => Either::Left(callers.clone()),
        Kind::Peer(secured) => {
            let server = peers.clone().into_secured(secured.clone());
            Either::Right(admission.layer(Routes::new(server).prepare()))
        }
    }
}
