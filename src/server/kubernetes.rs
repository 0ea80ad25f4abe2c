//! The controller that the Helm chart and the manifests run beside the nodes.
//!
//! It maintains the two fields that a manifest cannot hold, because applying or rolling back the
//! manifest would reset them:
//!
//! * The StatefulSet's `replicas`, which it raises to a minimum and never lowers.
//! * The key `initial-state` of the ConfigMap `NAME-state`, which it sets to `existing` once a pod
//!   has been ready. Pods read the key when they start, so they never bootstrap a second cluster.
//!
//! The two are independent, because a cluster's policy may deny the controller the right to scale.
//!
//! The nodes do not use the Kubernetes API, and keep serving without the controller.

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Uri, header};
use kvstore_api::connections::http_client::{self, HttpConnection};
use kvstore_net::tls::CallerSecurity;
use kvstore_net::{Endpoint, root};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The pod's credentials. Its files `ca.crt` and `token` make it a client's security directory.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const STATE_KEY: &str = "initial-state";
const EXISTING: &str = "existing";

/// The interval between reconciliations. It is shorter than the time that a pod needs to stop.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest `Retry-After` that the controller honors.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);

/// The controller exits after this many consecutive failures, so that its pod shows the problem.
const FAILURES_MAX: u32 = 20;

/// Exceeds the size of the largest object that Kubernetes stores.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Reconciles the StatefulSet `name` in the pod's namespace until SIGTERM. Passes a description of
/// each change and failure to `report`.
///
/// # Errors
///
/// When the process does not run in a pod, or requests to the API server keep failing.
pub async fn run_controller(name: &str, min_replicas: u64, report: fn(&str)) -> Result<(), String> {
    let controller = Controller { api: ApiServer::of_pod()?, name, min_replicas, report };
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| format!("cannot handle SIGTERM: {error}"))?;

    let mut failures = 0;
    while failures < FAILURES_MAX {
        let round = Box::pin(controller.run_round(&mut failures));
        let pause = async { sleep(round.await).await };
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = pause => {}
        }
    }

    Err(format!(
        "{FAILURES_MAX} consecutive attempts failed; check that this pod may reach the Kubernetes API server, and that its Role exists"
    ))
}

struct Controller<'a> {
    api: ApiServer,
    /// The name of the StatefulSet.
    name: &'a str,
    min_replicas: u64,
    report: fn(&str),
}

/// A failed request.
struct RequestError {
    message: String,
    /// The delay that an overloaded API server has asked for.
    retry_after: Option<Duration>,
}

impl Controller<'_> {
    /// Reconciles once, updates the count of consecutive `failures`, and returns the time until the
    /// next round. Throttling is not a failure, because a restart would not wait for its end.
    async fn run_round(&self, failures: &mut u32) -> Duration {
        let Err(error) = self.reconcile().await else {
            *failures = 0;
            return POLL_INTERVAL;
        };

        (self.report)(&error.message);
        *failures += u32::from(error.retry_after.is_none());
        error.retry_after.unwrap_or_default().clamp(POLL_INTERVAL, RETRY_AFTER_MAX)
    }

    async fn reconcile(&self) -> Result<(), RequestError> {
        let Self { api, name, report, .. } = self;
        let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", api.namespace);
        let set = api.request(&path, None).await?;

        let is_formed = set["status"]["readyReplicas"].as_u64().is_some_and(|ready| ready > 0);
        let recorded = if is_formed { self.record_existence().await } else { Ok(()) };
        if recorded.as_ref().is_err_and(|error| error.retry_after.is_some()) {
            return recorded;
        }

        match self.scale(&path, &set).await {
            // Do not exit yet, because the first ready pod must not wait for a restart's backoff.
            Err(error) if !is_formed && error.retry_after.is_none() => {
                report(&error.message);
                Ok(())
            }
            Err(error) => {
                recorded.unwrap_or_else(|other| report(&other.message));
                Err(error)
            }
            Ok(()) => recorded,
        }
    }

    async fn record_existence(&self) -> Result<(), RequestError> {
        let Self { api, name, report, .. } = self;
        let path = format!("/api/v1/namespaces/{}/configmaps/{name}-state", api.namespace);

        if api.request(&path, None).await?["data"][STATE_KEY] != EXISTING {
            api.request(&path, Some(json!({ "data": { STATE_KEY: EXISTING } }))).await?;
            report(&format!("recorded in ConfigMap {name}-state that the cluster exists"));
        }
        Ok(())
    }

    /// Raises the replicas of the StatefulSet `set`, which is at `path`, if it has too few.
    async fn scale(&self, path: &str, set: &Value) -> Result<(), RequestError> {
        let Self { api, name, min_replicas, report } = self;
        if let Some(patch) = scale_patch(set, *min_replicas) {
            api.request(&format!("{path}/scale"), Some(patch)).await?;
            report(&format!("scaled StatefulSet {name} to {min_replicas} pods"));
        }
        Ok(())
    }
}

/// Returns the patch that raises the StatefulSet `set` to `min_replicas`, if it needs one. Zero
/// replicas mean that an operator has stopped the cluster, for example for a recovery.
fn scale_patch(set: &Value, min_replicas: u64) -> Option<Value> {
    let replicas = set["spec"]["replicas"].as_u64()?;

    // The version makes the patch conditional, so that it cannot undo a concurrent scale-up.
    (1..min_replicas).contains(&replicas).then(|| {
        json!({
            "metadata": { "resourceVersion": set["metadata"]["resourceVersion"] },
            "spec": { "replicas": min_replicas },
        })
    })
}

/// The Kubernetes API server of this pod.
struct ApiServer {
    endpoint: Endpoint,
    namespace: String,
    /// The security directory with the CA and the token.
    credentials: PathBuf,
}

impl ApiServer {
    fn of_pod() -> Result<Self, String> {
        let variable = |name: &str| {
            std::env::var(name).map_err(|_| format!("{name} is not set; run this command in a pod"))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let url = format!("https://{host}:{port}");
        let endpoint = url.parse().map_err(|why| format!("{url}: {why}"))?;

        let path = format!("{SERVICE_ACCOUNT}/namespace");
        let namespace = std::fs::read_to_string(&path)
            .map_err(|error| format!("cannot read {path}: {error}"))?;
        Ok(Self {
            endpoint,
            namespace: namespace.trim().to_owned(),
            credentials: SERVICE_ACCOUNT.into(),
        })
    }

    /// Returns the object at `path`, after applying the JSON merge `patch` if there is one.
    async fn request(&self, path: &str, patch: Option<Value>) -> Result<Value, RequestError> {
        let url = format!("{}{path}", self.endpoint.url());
        let failed = |cause: &dyn std::fmt::Display, retry_after| RequestError {
            message: format!("{url}: {cause}"),
            retry_after,
        };

        let response = timeout(REQUEST_TIMEOUT, self.send(&url, patch)).await;
        let response = response.map_err(|_| failed(&"the API server did not respond", None))?;
        let response = response.map_err(|error| failed(&root(&*error), None))?;

        let object = serde_json::from_slice::<Value>(response.body());
        if !response.status().is_success() {
            let failure = object.unwrap_or_default();
            let message = failure["message"].as_str().unwrap_or("the response gives no reason");
            let cause = format!("{}: {message}", response.status());
            return Err(failed(&cause, retry_after(response.headers())));
        }
        object.map_err(|error| failed(&error, None))
    }

    async fn send(
        &self,
        url: &str,
        patch: Option<Value>,
    ) -> Result<http::Response<Bytes>, Box<dyn std::error::Error + Send + Sync>> {
        // Read the files for each request, because the kubelet renews the token.
        let security = CallerSecurity::read(&self.credentials)?;
        let token = security.authorization(&self.endpoint, None).ok_or("the pod has no token")?;
        let mut tls = rustls::ClientConfig::clone(security.client());
        tls.alpn_protocols.clear();

        let method = if patch.is_some() { Method::PATCH } else { Method::GET };
        let request = http_client::request(method, &url.parse::<Uri>()?)
            .header(header::AUTHORIZATION, token)
            .header(header::CONTENT_TYPE, "application/merge-patch+json")
            .body(patch.map_or_else(Bytes::new, |patch| patch.to_string().into()))?;

        let tls = self.endpoint.is_secure().then(|| Arc::new(tls));
        let stream = http_client::dial(&self.endpoint, tls).await?;
        let mut connection = HttpConnection::open(stream).await?;
        let (head, body) = connection.send(request).await?.into_parts();
        let body = http_client::read_body(body, RESPONSE_BYTES_MAX).await?;
        Ok(http::Response::from_parts(head, body))
    }
}

/// Returns the delay in a response's `Retry-After` header. Kubernetes always gives it in seconds.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds))
}
