//! Sends one export request with OTLP/gRPC or OTLP/HTTP, and determines whether a failure is
//! retryable. The connection is reused until a request fails. HTTP redirects are not followed,
//! because the headers may contain an API key.

use std::error::Error as _;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, Method, Request, header};
use jiff::fmt::rfc2822::DateTimeParser;
use kvstore_config::traces::CollectorUrl;
use kvstore_config::{self as config, Traces};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::proto::otlp::trace_service_client::TraceServiceClient;
use kvstore_net::proto::otlp::{ExportRequest, ExportResponse};
use kvstore_net::tls::{CallerSecurity, plaintext_hint, provider};
use kvstore_net::{Endpoint, KeepAlive, open_over, root};
use prost::Message as _;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use crate::connections::http_client::{self, HttpConnection};

/// Keepalive settings for a gRPC connection.
pub(super) const KEEP_ALIVE: KeepAlive = KeepAlive {
    interval: Duration::from_secs(20),
    timeout: Duration::from_secs(20),
    while_idle: false,
};

/// Maximum size of an HTTP response body.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

const PROTOBUF: &str = "application/x-protobuf";

/// A failed export request.
pub(super) struct ExportError {
    pub(super) message: String,
    /// The minimum delay before a retry, or `None` if the request must not be retried.
    pub(super) retry_after: Option<Duration>,
}

impl ExportError {
    fn transient(message: String) -> Self {
        Self { message, retry_after: Some(Duration::ZERO) }
    }

    fn permanent(message: String) -> Self {
        Self { message, retry_after: None }
    }
}

enum Connection {
    Grpc(Box<TraceServiceClient<Channel>>),
    Http(HttpConnection),
}

/// An OTLP client for one collector.
pub(super) struct Transport {
    settings: Arc<Traces>,
    url: CollectorUrl,
    endpoint: Endpoint,
    headers: HeaderMap,
    connection: Option<Connection>,
}

impl Transport {
    /// Creates a client for the collector at `url`, without connecting.
    pub(super) fn new(url: &str, settings: &Traces) -> Result<Self, String> {
        let url = CollectorUrl::parse(url).ok_or("kvstore.traces.endpoint is not a valid URL")?;
        let endpoint = url.address.parse()?;
        let headers: Option<HeaderMap> =
            settings.headers.iter().map(|text| config::traces::header(text)).collect();
        let headers =
            headers.ok_or("kvstore.traces.headers has an invalid header name or value")?;
        Ok(Self { settings: Arc::new(settings.clone()), url, endpoint, headers, connection: None })
    }

    /// Returns the collector's URL and protocol, for log messages.
    pub(super) fn describe(&self) -> String {
        if self.uses_http() {
            format!("{} (OTLP/HTTP)", self.url.uri)
        } else {
            format!("{} (OTLP/gRPC)", self.endpoint)
        }
    }

    fn uses_http(&self) -> bool {
        self.url.uses_http(self.settings.protocol)
    }

    /// Sends `request` once. A failure or cancellation closes the connection.
    pub(super) async fn export(
        &mut self,
        request: &ExportRequest,
    ) -> Result<ExportResponse, ExportError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let response = match &mut connection {
            Connection::Grpc(client) => self.export_grpc(client, request).await?,
            Connection::Http(http) => self.export_http(http, request).await?,
        };
        self.connection = Some(connection);
        Ok(response)
    }

    async fn connect(&self) -> Result<Connection, ExportError> {
        let tls = if self.endpoint.is_secure() {
            let settings = Arc::clone(&self.settings);
            let tls = spawn_blocking(move || tls_config(&settings)).await;
            let mut tls =
                tls.map_err(|error| error.to_string()).flatten().map_err(ExportError::permanent)?;
            tls.alpn_protocols = vec![if self.uses_http() { "http/1.1" } else { "h2" }.into()];
            Some(Arc::new(tls))
        } else {
            None
        };
        let stream = http_client::dial(&self.endpoint, tls).await;
        let stream = stream.map_err(|error| match plaintext_hint(&error) {
            Some(hint) => ExportError::permanent(hint.to_owned()),
            None => ExportError::transient(error.to_string()),
        })?;

        if self.uses_http() {
            return HttpConnection::open(stream).await.map(Connection::Http).map_err(broken);
        }

        let channel = open_over(&self.endpoint, KEEP_ALIVE, stream).await;
        let mut client = TraceServiceClient::new(channel.map_err(ExportError::transient)?);
        if self.settings.gzip {
            // A collector compresses its response like the request.
            client = client
                .send_compressed(CompressionEncoding::Gzip)
                .accept_compressed(CompressionEncoding::Gzip);
        }
        Ok(Connection::Grpc(Box::new(client)))
    }

    async fn export_grpc(
        &self,
        client: &mut TraceServiceClient<Channel>,
        request: &ExportRequest,
    ) -> Result<ExportResponse, ExportError> {
        let mut request = tonic::Request::new(request.clone());
        *request.metadata_mut() = MetadataMap::from_headers(self.headers.clone());
        client.export(request).await.map(tonic::Response::into_inner).map_err(|status| {
            if let Some(cause) = status.source() {
                return ExportError::transient(root(cause));
            }

            let requested = status.get_details_retry_info().and_then(|info| info.retry_delay);
            let retry_after = match status.code() {
                Code::Cancelled
                | Code::DeadlineExceeded
                | Code::Aborted
                | Code::OutOfRange
                | Code::Unavailable
                | Code::DataLoss => Some(requested.unwrap_or_default()),
                Code::ResourceExhausted => requested,
                _ => None,
            };
            ExportError {
                message: format!("{:?}: {}", status.code(), status.message()),
                retry_after,
            }
        })
    }

    async fn export_http(
        &self,
        connection: &mut HttpConnection,
        request: &ExportRequest,
    ) -> Result<ExportResponse, ExportError> {
        let request = self.http_request(request);
        let (head, body) = connection.send(request).await.map_err(broken)?.into_parts();
        let body = http_client::read_body(body, RESPONSE_BYTES_MAX).await.unwrap_or_default();
        if head.status.is_success() {
            // The status confirms the export. The body only adds the number of rejected spans.
            return Ok(ExportResponse::decode(body).unwrap_or_default());
        }

        let detail = tonic_types::Status::decode(body).unwrap_or_default().message;
        let message = format!("{} {detail:.200}", head.status).trim_end().to_owned();
        let requested = head
            .headers
            .get(header::RETRY_AFTER)
            .and_then(|value| retry_delay(value.to_str().ok()?, super::unix_nanos()));
        let is_retryable = matches!(head.status.as_u16(), 429 | 502..=504);
        let retry_after = is_retryable.then_some(requested.unwrap_or_default());
        Err(ExportError { message, retry_after })
    }

    fn http_request(&self, request: &ExportRequest) -> Request<Bytes> {
        let mut body = request.encode_to_vec();
        let mut head = http_client::request(Method::POST, &self.url.uri)
            .header(header::CONTENT_TYPE, PROTOBUF);

        if self.settings.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            body = encoder
                .write_all(&body)
                .and_then(|()| encoder.finish())
                .expect("writing to memory cannot fail");
            head = head.header(header::CONTENT_ENCODING, "gzip");
        }

        let mut request = head.body(Bytes::from(body)).expect("the parts come from a valid URL");
        request.headers_mut().extend(self.headers.clone());
        request
    }
}

/// Parses a `Retry-After` header, which is either a number of seconds or an HTTP date. Returns `None`
/// if the header is invalid or the date has passed.
pub(super) fn retry_delay(text: &str, now_unix_nanos: u64) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = DateTimeParser::new().parse_timestamp(text).ok()?;
    let date = Duration::try_from(date.as_duration()).ok()?;
    date.checked_sub(Duration::from_nanos(now_unix_nanos))
}

fn broken(error: hyper::Error) -> ExportError {
    ExportError::transient(root(&error))
}

/// Reads the TLS files with blocking I/O. Runs for each connection, to pick up renewed certificates.
fn tls_config(settings: &Traces) -> Result<ClientConfig, String> {
    let mut config = if let Some(file) = &settings.ca_file {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(file)?);
        ClientConfig::builder_with_provider(Arc::clone(provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth()
    } else {
        let system =
            CallerSecurity::of_system().map_err(|why| format!("kvstore.traces.ca-file {why}"))?;
        ClientConfig::clone(system.client())
    };

    match (&settings.certificate_file, &settings.key_file) {
        (None, None) => {}
        (Some(chain), Some(key)) => config.client_auth_cert_resolver = identity(chain, key)?,
        _ => return Err("kvstore.traces.certificate-file and key-file must both be set".to_owned()),
    }
    Ok(config)
}

fn identity(chain: &Path, key: &Path) -> Result<Arc<dyn ResolvesClientCert>, String> {
    let name = key.display();
    // The parser's error is omitted, because it may quote a part of the key.
    let key = PrivateKeyDer::from_pem_file(key)
        .map_err(|_| format!("{name} is not a readable private key in PEM"))?;
    let pair = CertifiedKey::from_der(certificates(chain)?, key, provider());
    Ok(Arc::new(SingleCertAndKey::from(pair.map_err(|error| format!("{name}: {error}"))?)))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    match read {
        Ok(all) if all.is_empty() => Err(format!("{} has no certificate in PEM", file.display())),
        read => read.map_err(|error| format!("{}: {error}", file.display())),
    }
}
