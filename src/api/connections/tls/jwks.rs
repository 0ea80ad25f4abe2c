//! Fetches the JWT issuer's public keys from `kvstore.security.jwt.jwks-url`.
//!
//! * Requests never wait for the issuer. They use the keys of the last successful fetch.
//! * The keys are fetched at startup, periodically, on SIGHUP, and after a token with an unknown
//!   key. Tokens cannot cause more than one fetch per [`RETRY_INTERVAL`].
//! * Keys that could not be confirmed for [`STALE_MAX`] are discarded, because the issuer may have
//!   revoked them. Without keys, JWTs get NOT_SERVING.
//! * Only HTTPS is allowed, except on loopback. Redirects are not followed.
//! * `jwks-token` is sent only over HTTPS, and only to the configured URL. Kubernetes' API server
//!   requires such a token.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, Uri, header};
use kvstore_core::access::{Access, Issuer, IssuerKeys};
use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Endpoint;
use kvstore_net::tls::{ISSUER_TOKEN, NodeSecurity};
use prometheus::IntGauge;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::connections::http_client::{self, HttpConnection};

/// How often the keys are fetched. This bounds how long a key that the issuer removed stays valid.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);

/// Time until the next fetch after a failure, or after a token with an unknown key.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How long the keys stay in use while every fetch fails.
const STALE_MAX: Duration = Duration::from_hours(24);

/// Timeout for one fetch, including connecting.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of the response body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A validated JWKS URL.
#[derive(Debug, Clone)]
pub(super) struct JwksUrl {
    uri: Uri,
    endpoint: Endpoint,
}

impl JwksUrl {
    /// Parses the URL `text`. Error messages do not quote the URL, because it may contain a
    /// password.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let uri: Uri = text.parse().map_err(|error| format!("is not a URL: {error}"))?;
        let (Some(scheme @ ("https" | "http")), Some(authority)) =
            (uri.scheme_str(), uri.authority())
        else {
            return Err("must begin with https://".to_owned());
        };

        let port = match (authority.as_str() == authority.host(), scheme) {
            (false, _) => "",
            (true, "https") => ":443",
            (true, _) => ":80",
        };
        let endpoint: Endpoint = format!("{scheme}://{authority}{port}").parse()?;
        if !endpoint.is_secure() && !endpoint.is_loopback() {
            let why = "must begin with https:// unless its host is a loopback address, because anyone on the network could otherwise replace the keys";
            return Err(why.to_owned());
        }
        Ok(Self { uri, endpoint })
    }

    pub(super) fn is_secure(&self) -> bool {
        self.endpoint.is_secure()
    }

    /// Returns the body of a successful GET.
    async fn get(&self, security: &NodeSecurity) -> Result<Bytes, String> {
        let files = security.current();
        let token = files.issuer_token().filter(|_| self.is_secure());

        let tls = if self.is_secure() {
            let files = Arc::clone(&files);
            let tls = spawn_blocking(move || files.issuer_client()).await;
            Some(tls.map_err(|error| error.to_string())??)
        } else {
            None
        };
        let stream = http_client::dial(&self.endpoint, tls).await.map_err(|it| it.to_string())?;
        let mut connection = HttpConnection::open(stream).await.map_err(|it| it.to_string())?;

        let mut request = http_client::request(Method::GET, &self.uri)
            .header(header::ACCEPT, "application/jwk-set+json, application/json");
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
        let response = connection.send(request).await.map_err(|error| error.to_string())?;

        match response.status() {
            StatusCode::OK => http_client::read_body(response.into_body(), BODY_BYTES_MAX).await,
            status if status.is_redirection() => {
                Err(format!("the response is a redirect ({status}); use the final URL"))
            }
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Err(format!(
                "the response has status {status}; put a token that may read this URL into {ISSUER_TOKEN} in kvstore.security.dir"
            )),
            status => Err(format!("the response has status {status}")),
        }
    }
}

/// Keeps the issuer's keys in an [`Access`] up to date.
pub(super) struct KeyFetcher {
    url: JwksUrl,
    issuer: Issuer,
    security: Arc<NodeSecurity>,
    access: Arc<Access>,
    /// The key set in use, and the time of the last successful fetch.
    current: Option<(Bytes, Instant)>,
    /// A gauge that is 1 if the last fetch of the keys failed.
    failed: IntGauge,
}

impl KeyFetcher {
    /// Creates a fetcher. Until its first successful fetch, JWTs get NOT_SERVING.
    pub(super) fn new(
        url: JwksUrl,
        issuer: Issuer,
        security: Arc<NodeSecurity>,
        access: Arc<Access>,
        failed: IntGauge,
    ) -> Self {
        access.trust_issuer(IssuerKeys::unavailable(issuer.clone()));
        Self { url, issuer, security, access, current: None, failed }
    }

    /// Fetches the keys when they are due or `requested` is notified. Never returns.
    pub(super) async fn run(mut self, requested: &Notify) {
        loop {
            self.refresh(Instant::now()).await;
            while timeout(RETRY_INTERVAL, requested.notified()).await.is_err()
                && !self.is_due(Instant::now())
            {}
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        let is_old = |(_, fetched): &(Bytes, Instant)| now >= *fetched + REFRESH_INTERVAL;
        self.access.take_unknown_key()
            || self.failed.get() > 0
            || self.current.as_ref().is_none_or(is_old)
    }

    /// Fetches the keys once. If several consecutive fetches fail, only the first failure is
    /// logged.
    async fn refresh(&mut self, now: Instant) {
        let fetched = self.fetch(now).await;
        let had_failed = self.failed.get() > 0;
        self.failed.set(fetched.is_err().into());

        let url = &self.url.uri;
        let Err(why) = fetched else {
            if had_failed {
                tracing::info!("the JWT issuer's keys can be fetched from {url} again");
            }
            return;
        };

        if self.current.take_if(|(_, fetched)| now >= *fetched + STALE_MAX).is_some() {
            self.access.trust_issuer(IssuerKeys::unavailable(self.issuer.clone()));
        } else if had_failed {
            return;
        }

        let failure = format!("cannot fetch the JWT issuer's keys from {url}: {why}");
        if self.current.is_some() {
            let hours = STALE_MAX.as_secs() / 3_600;
            tracing::warn!("{failure}; the previous keys stay in use for at most {hours} hours");
        } else {
            tracing::error!("{failure}; JWTs are rejected until a fetch succeeds");
        }
    }

    async fn fetch(&mut self, now: Instant) -> Result<(), String> {
        let body = timeout(FETCH_TIMEOUT, self.url.get(&self.security)).await;
        let body = body.map_err(|_| format!("no response within {FETCH_TIMEOUT:?}"))??;

        // Installing keys clears the cache of verified tokens, so skip an unchanged set.
        if self.current.as_ref().is_none_or(|(current, _)| *current != body) {
            let keys = IssuerKeys::parse(self.issuer.clone(), &body);
            let keys = keys.map_err(|why| format!("the response {why}"))?;
            let url = &self.url.uri;
            if keys.is_empty() {
                tracing::warn!("{url} has no supported signing key, so all JWTs are rejected");
            } else {
                tracing::info!("fetched the JWT issuer's keys from {url}");
            }
            self.access.trust_issuer(keys);
        }

        self.current = Some((body, now));
        Ok(())
    }
}
