//! The controller that the Helm chart and the manifests run beside the nodes.
//!
//! It maintains the two fields that a manifest cannot hold, because applying or rolling back the
//! manifest would reset them:
//!
//! * The StatefulSet's `replicas`, which it raises to a minimum and never lowers.
//! * The key `initial-state` of the ConfigMap `NAME-state`, which it sets to `existing` once a pod
//!   has been ready. Pods read the key when they start, so they never bootstrap a second cluster.
//!
//! The nodes do not use the Kubernetes API, and keep serving without the controller.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Uri, header};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::connections::http_client::{self, HttpConnection};
use crate::net::tls::CallerSecurity;
use crate::net::{Endpoint, root};

/// The pod's credentials. Its files `ca.crt` and `token` make it a client's security directory.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const STATE_KEY: &str = "initial-state";
const EXISTING: &str = "existing";

/// The interval between reconciliations. It is shorter than the time that a pod needs to stop.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

const RECONCILE_TIMEOUT: Duration = Duration::from_secs(10);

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
    let api = ApiServer::of_pod()?;
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| format!("cannot handle SIGTERM: {error}"))?;

    let mut failures = 0;
    while failures < FAILURES_MAX {
        let reconciled = Box::pin(reconcile(&api, name, min_replicas, report));
        let result = timeout(RECONCILE_TIMEOUT, reconciled).await;
        match result.unwrap_or_else(|_| Err(format!("{} did not respond", api.endpoint))) {
            Ok(()) => failures = 0,
            Err(why) => {
                report(&why);
                failures += 1;
            }
        }

        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = sleep(POLL_INTERVAL) => {}
        }
    }

    Err(format!(
        "{FAILURES_MAX} consecutive attempts failed; check that this pod may reach the Kubernetes API server, and that its Role exists"
    ))
}

async fn reconcile(
    api: &ApiServer,
    name: &str,
    min_replicas: u64,
    report: fn(&str),
) -> Result<(), String> {
    let set_path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", api.namespace);
    let state_path = format!("/api/v1/namespaces/{}/configmaps/{name}-state", api.namespace);
    let set = api.request(&set_path, None).await?;

    if let Some(patch) = scale_patch(&set, min_replicas) {
        api.request(&format!("{set_path}/scale"), Some(patch)).await?;
        report(&format!("scaled StatefulSet {name} to {min_replicas} pods"));
    }

    let is_formed = set["status"]["readyReplicas"].as_u64().is_some_and(|ready| ready > 0);
    if is_formed && api.request(&state_path, None).await?["data"][STATE_KEY] != EXISTING {
        api.request(&state_path, Some(json!({ "data": { STATE_KEY: EXISTING } }))).await?;
        report(&format!("recorded in ConfigMap {name}-state that the cluster exists"));
    }
    Ok(())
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
        Ok(Self { endpoint, namespace: namespace.trim().to_owned() })
    }

    /// Returns the object at `path`, after applying the JSON merge `patch` if there is one.
    async fn request(&self, path: &str, patch: Option<Value>) -> Result<Value, String> {
        let url = format!("{}{path}", self.endpoint.url());
        self.send(&url, patch).await.map_err(|error| format!("{url}: {}", root(&*error)))
    }

    async fn send(
        &self,
        url: &str,
        patch: Option<Value>,
    ) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        // Read the files for each request, because the kubelet renews the token.
        let security = CallerSecurity::read(Path::new(SERVICE_ACCOUNT))?;
        let token = security.authorization(&self.endpoint, None).ok_or("the pod has no token")?;
        let mut tls = rustls::ClientConfig::clone(security.client());
        tls.alpn_protocols.clear();

        let method = if patch.is_some() { Method::PATCH } else { Method::GET };
        let request = http_client::request(method, &url.parse::<Uri>()?)
            .header(header::AUTHORIZATION, token)
            .header(header::CONTENT_TYPE, "application/merge-patch+json")
            .body(patch.map_or_else(Bytes::new, |patch| patch.to_string().into()))?;

        let stream = http_client::dial(&self.endpoint, Some(Arc::new(tls))).await?;
        let mut connection = HttpConnection::open(stream).await?;
        let response = connection.send(request).await?;
        let status = response.status();
        let body = http_client::read_body(response.into_body(), RESPONSE_BYTES_MAX).await?;

        let object = serde_json::from_slice::<Value>(&body);
        if !status.is_success() {
            let failure = object.unwrap_or_default();
            let message = failure["message"].as_str().unwrap_or("the response gives no reason");
            return Err(format!("{status}: {message}").into());
        }
        Ok(object?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_set_below_the_minimum_is_scaled() {
        let set = |replicas: u64| json!({ "metadata": { "resourceVersion": "7" }, "spec": { "replicas": replicas } });

        for replicas in [1, 4] {
            assert_eq!(scale_patch(&set(replicas), 5), Some(set(5)));
        }
        for (replicas, min_replicas) in [(0, 5), (5, 5), (6, 5), (1, 0)] {
            assert_eq!(scale_patch(&set(replicas), min_replicas), None);
        }
    }
}
