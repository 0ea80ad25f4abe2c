//! Makes load balancers move their traffic away from a degraded node.
//!
//! * A TCP load balancer, such as a Kubernetes service, chooses a node only for a new connection.
//!   A degraded node therefore drains each connection on which it rejects a request.
//! * A proxy without active health checks, such as nginx, cannot treat 503 as a node failure,
//!   because all nodes return 503 for a shard without a leader. If such a proxy sends the header
//!   [`PASSIVE_HEALTH`], a degraded node rejects with 502 instead. It resets a gRPC stream, because
//!   nginx counts no response to a gRPC call as a failure.

use std::io;
use std::sync::Arc;

use http::{HeaderName, Request, Response, StatusCode, Version, header};
use tonic::Code;

use super::{GRPC_STATUS, State};

const PASSIVE_HEALTH: HeaderName = HeaderName::from_static("kvstore-passive-health");

/// The path prefix of calls between nodes, whose connections must stay open.
const PEER_CALLS: &str = "/kvstore.raft.";

/// A client request that arrived while the node was degraded.
pub(super) struct Failover {
    connection: Arc<State>,
    is_http2: bool,
    has_passive_proxy: bool,
}

impl Failover {
    /// Returns `None` for a request from another node.
    pub(super) fn of<B>(request: &Request<B>, connection: &Arc<State>) -> Option<Self> {
        (!request.uri().path().starts_with(PEER_CALLS)).then(|| Self {
            connection: Arc::clone(connection),
            is_http2: request.version() == Version::HTTP_2,
            has_passive_proxy: request.headers().contains_key(PASSIVE_HEALTH),
        })
    }

    /// Drains the connection if `response` is a rejection. Fails if the stream must be reset.
    pub(super) fn apply<B>(self, response: &mut Response<B>) -> io::Result<()> {
        let headers = response.headers();
        let grpc_code = headers.get(GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        // A watch with server-sent events reports its rejection in the body of a 200 response.
        let content_type = headers.get(header::CONTENT_TYPE);
        let is_rejection = response.status() == StatusCode::SERVICE_UNAVAILABLE
            || grpc_code == Some(Code::Unavailable)
            || content_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"));
        if !is_rejection {
            return Ok(());
        }

        if self.is_http2 {
            self.connection.failover.notify_one();
        } else {
            response
                .headers_mut()
                .insert(header::CONNECTION, header::HeaderValue::from_static("close"));
        }

        if self.has_passive_proxy {
            if self.is_http2 && grpc_code.is_some() {
                return Err(io::Error::other("the node is degraded"));
            }
            *response.status_mut() = StatusCode::BAD_GATEWAY;
        }
        Ok(())
    }
}
