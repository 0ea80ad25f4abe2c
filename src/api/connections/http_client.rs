//! The HTTP/1.1 client with which a node fetches JWT keys and exports traces.
//!
//! It follows no redirects, uses no proxy, and has no connection pool: the caller opens each
//! connection, and so can supply renewed certificates. The caller also sets the timeout.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use kvstore_db::tasks::spawn;
use kvstore_net::tls::connect_secured;
use kvstore_net::{Endpoint, connect};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

/// An HTTP/1.1 connection, which closes when it is dropped.
pub struct HttpConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl HttpConnection {
    /// Starts HTTP on a stream from [`dial`].
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> hyper::Result<Self> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
        Ok(Self { sender, _driver: AbortOnDropHandle::new(spawn(driver)) })
    }

    /// Sends `request`, and returns once the response headers have arrived.
    pub async fn send(&mut self, request: Request<Bytes>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request.map(Full::new)).await
    }
}

/// Connects to `endpoint`. `tls` must be given if and only if the endpoint is secure.
pub async fn dial(
    endpoint: &Endpoint,
    tls: Option<Arc<ClientConfig>>,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
    assert_eq!(tls.is_some(), endpoint.is_secure(), "the scheme decides whether TLS is used");

    match tls {
        Some(tls) => connect_secured(endpoint, &tls).await.map(Either::Right),
        None => connect(endpoint).await.map(Either::Left),
    }
}

/// Starts a request for the absolute URL `uri`, with the `Host` and `User-Agent` headers.
pub fn request(method: Method, uri: &Uri) -> http::request::Builder {
    Request::builder()
        .method(method)
        .uri(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(header::HOST, uri.authority().map_or("", |host| host.as_str()))
        .header(header::USER_AGENT, concat!("kvstore/", env!("CARGO_PKG_VERSION")))
}

/// Reads a response body of at most `bytes_max` bytes.
pub async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, String> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(format!("the response has more than {bytes_max} bytes"))
        }
        Err(error) => Err(error.to_string()),
    }
}
