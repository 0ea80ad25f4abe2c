//! Access tokens from Google's metadata server, which serves GKE's workload identity and the service
//! account of a virtual machine.
//!
//! The provider of `object_store` falls back to a link-local address whenever the configured server
//! fails. This provider contacts only the configured server.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use object_store::client::{HttpClient, HttpConnector as _, HttpRequestBody};
use object_store::gcp::GcpCredential;
use object_store::{ClientOptions, CredentialProvider, RetryConfig};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::watchdog::WatchdogConnector;

/// The variable that names the server, as in Google's client libraries.
pub(super) const HOST_VARIABLE: &str = "GCE_METADATA_HOST";

/// A token is replaced this long before it expires, so that it outlasts the retries of a request.
const EXPIRY_MARGIN: Duration = Duration::from_mins(3);

#[derive(Debug)]
pub(super) struct MetadataServer {
    url: Uri,
    client: HttpClient,
    retry: RetryConfig,
    /// The current token, and the time at which it must be replaced.
    cached: Mutex<Option<(Arc<GcpCredential>, Instant)>>,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    /// In seconds.
    expires_in: u32,
}

impl MetadataServer {
    /// Creates a provider for the server at `host`, which may have a port. Sends no request.
    pub(super) fn new(
        host: &str,
        options: ClientOptions,
        retry: RetryConfig,
    ) -> object_store::Result<Self> {
        let url = Uri::builder().scheme("http").authority(host);
        let url = url.path_and_query("/computeMetadata/v1/instance/service-accounts/default/token");
        let url = url.build().map_err(|_| {
            failure(format!(
                "{HOST_VARIABLE} is {host:?}, but must be HOST or HOST:PORT, such as metadata.google.internal"
            ))
        })?;

        let client = WatchdogConnector.connect(&options.with_allow_http(true))?;
        Ok(Self { url, client, retry, cached: Mutex::default() })
    }

    async fn token(&self) -> object_store::Result<Arc<GcpCredential>> {
        let mut cached = self.cached.lock().await;
        if let Some((token, _)) = cached.as_ref().filter(|(_, until)| Instant::now() < *until) {
            return Ok(Arc::clone(token));
        }

        let response = self.fetch().await.map_err(|cause| {
            failure(format!("cannot get an access token from {}: {cause}", self.url))
        })?;
        let lifetime = Duration::from_secs(response.expires_in.into());
        let token = Arc::new(GcpCredential { bearer: response.access_token });
        *cached =
            Some((Arc::clone(&token), Instant::now() + lifetime.saturating_sub(EXPIRY_MARGIN)));
        Ok(token)
    }

    /// Requests a token. Retries, because GKE's server needs a few seconds to accept a new pod.
    async fn fetch(&self) -> Result<TokenResponse, String> {
        let delay = self.retry.backoff.max_backoff;
        let retries = u32::try_from(self.retry.max_retries).expect("there are few retries");
        let deadline = Instant::now() + delay * retries;

        loop {
            let request = http::Request::get(&self.url).header("Metadata-Flavor", "Google");
            let request = request.body(HttpRequestBody::empty()).expect("the URL is valid");

            let cause = match self.client.execute(request).await {
                Ok(response) if response.status().is_success() => {
                    let body = response.into_body().bytes().await.map_err(|it| it.to_string())?;
                    // Omit the parser's message, because it may quote the token.
                    let invalid = |_| "the response is not an access token".to_owned();
                    return serde_json::from_slice(&body).map_err(invalid);
                }
                Ok(response) if response.status().is_server_error() || response.status() == 429 => {
                    format!("status code: {}", response.status())
                }
                Ok(response) => {
                    return Err(format!(
                        "status code: {}; check that the pod or machine has a service account",
                        response.status()
                    ));
                }
                Err(error) => kvstore_net::root(&error),
            };

            if Instant::now() >= deadline {
                return Err(cause);
            }
            sleep(delay).await;
        }
    }
}

impl CredentialProvider for MetadataServer {
    type Credential = GcpCredential;

    fn get_credential<'this: 'future, 'future>(
        &'this self,
    ) -> BoxFuture<'future, object_store::Result<Arc<GcpCredential>>> {
        Box::pin(self.token())
    }
}

fn failure(message: String) -> object_store::Error {
    object_store::Error::Generic { store: "GCS", source: message.into() }
}
