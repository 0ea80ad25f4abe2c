//! The released `Api`, the functions that take it, and the released gRPC traits. A node uses the
//! working type, and serves the working traits.

use std::sync::Arc;
use std::time::Duration;

use kvstore_internal_net::implement_released_service;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::{Request, Streaming};

use crate::api::grpc::Reply;
use crate::api::{self, AuthLayer, ClusterAdmin, NodeContext, ResponseStream};
use crate::prelude::*;
use crate::proto::v1::{self, PipelineRequest, ScanRequest, SessionRequest, WatchRequest};
use crate::router::Router;
use crate::telemetry::Metrics;
use crate::types::RequestLimits;
use crate::{AdminApi, Operations};

/// The operations of the public API. Cheap to clone; clones share everything.
#[derive(Clone)]
pub struct Api(api::Api);

impl Api {
    /// Creates the API over `router` for a node of `cluster`. When `stopping` is cancelled,
    /// sessions end and other calls run to completion.
    pub fn new(
        router: Router,
        limits: RequestLimits,
        metrics: Arc<Metrics>,
        node: NodeContext,
        cluster: Arc<dyn ClusterAdmin>,
        stopping: CancellationToken,
    ) -> Self {
        Self(api::Api::new(router, limits, metrics, node, cluster, stopping))
    }

    /// Rejects all further calls. The node calls this just before it closes storage.
    pub fn close(&self) {
        self.0.close();
    }

    /// Returns the authentication layer, which wraps every service.
    pub fn gate(&self) -> AuthLayer {
        self.0.gate()
    }

    /// Returns the limits of one request.
    pub fn limits(&self) -> &RequestLimits {
        self.0.limits()
    }

    /// Returns the time since the start of the node.
    pub fn uptime(&self) -> Duration {
        self.0.uptime()
    }
}

impl AdminApi {
    /// Creates the service for the node of `api`.
    pub fn new(api: Api, operations: Operations) -> Self {
        Self::for_api(api.0, operations)
    }
}

/// Returns all gRPC services.
pub fn grpc_routes(api: &Api, admin: AdminApi) -> Routes {
    crate::grpc_routes(&api.0, admin)
}

/// Returns the routes of the HTTP port: REST, gRPC-Web, gRPC, the actuator and the console.
pub fn http_router(api: &Api, grpc: Routes, actuator: axum::Router) -> axum::Router {
    api::http_router(&api.0, grpc, actuator)
}

macro_rules! forward_services {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident($request:ident) -> $response:ident $class:tt $($start:ident)?;)* }
        streaming { $($name:ident $adapter:ident($input:ty) -> $item:ident $stream_class:tt $stream:ident;)* }
    })*) => {$(
        impl v1::$module::$service for Api {
            $(type $stream = ResponseStream<v1::$item>;)*

            kvstore_internal_net::grpc_methods! {
                $(async fn $handler(api: &Api, request: Request<v1::$request>) -> Reply<v1::$response> {
                    v1::$module::$service::$handler(&api.0, request).await
                })*

                $(async fn $adapter(api: &Api, request: Request<$input>) -> Reply<ResponseStream<v1::$item>> {
                    v1::$module::$service::$adapter(&api.0, request).await
                })*
            }
        }
    )*};
}

kvstore_internal_core::operation_table!(forward_services);

implement_released_service!(KvService for Api {
    type ScanStream = ResponseStream<released::ScanResponse>;
    type SessionStream = ResponseStream<released::SessionResponse>;
    type WatchStream = ResponseStream<released::WatchResponse>;
});

implement_released_service!(QueryService for Api {});

implement_released_service!(HistoryService for Api {});

implement_released_service!(AdminService for crate::AdminApi {
    type EchoStreamStream = ResponseStream<released::EchoStreamResponse>;
    type ReadBackupStream =
        std::pin::Pin<Box<dyn futures::Stream<Item = Result<released::ReadBackupResponse, tonic::Status>> + Send>>;
});

implement_released_service!(MaintenanceService for crate::AdminApi {});
