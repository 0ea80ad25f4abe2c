//! Tests the controller against a mock of the API server on a loopback port.

use http::StatusCode;
use kvstore_net::tls::Authority;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;

/// The objects of the mock, which has one replica and denies scaling.
#[derive(Default)]
struct Objects {
    ready_replicas: u64,
    state: Value,
    /// The `Retry-After` with which every request is rejected.
    throttle: Option<&'static str>,
}

fn respond(objects: &mut Objects, uri: &Uri, patch: &[u8]) -> axum::response::Response {
    let response = http::Response::builder();
    let (response, object) = match (objects.throttle, uri.path().rsplit('/').next()) {
        (Some(delay), _) => {
            let response = response.header(header::RETRY_AFTER, delay);
            (response.status(StatusCode::TOO_MANY_REQUESTS), Value::Null)
        }
        (None, Some("kv")) => {
            let status = json!({ "readyReplicas": objects.ready_replicas });
            (response, json!({ "spec": { "replicas": 1 }, "status": status }))
        }
        (None, Some("kv-state")) => {
            if let Ok(patch) = serde_json::from_slice(patch) {
                objects.state = patch;
            }
            (response, objects.state.clone())
        }
        _ => (response.status(StatusCode::FORBIDDEN), Value::Null),
    };
    response.body(object.to_string().into()).expect("a valid response")
}

async fn start() -> (Controller<'static>, Arc<Mutex<Objects>>, TempDir) {
    let objects = Arc::<Mutex<Objects>>::default();
    let served = Arc::clone(&objects);
    let handler =
        move |uri: Uri, patch: Bytes| std::future::ready(respond(&mut served.lock(), &uri, &patch));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = listener.local_addr().expect("bound").to_string().parse().expect("an address");
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());

    let directory = tempfile::tempdir().expect("a directory");
    let authority = Authority::new(SystemClock.now()).expect("a CA");
    std::fs::write(directory.path().join("ca.crt"), authority.certificate()).expect("written");
    std::fs::write(directory.path().join("token"), "token").expect("written");

    let api = ApiServer { endpoint, namespace: "n".into(), credentials: directory.path().into() };
    (Controller { api, name: "kv", min_replicas: 3, report: |_| () }, objects, directory)
}

#[tokio::test]
async fn state_is_recorded_although_scaling_is_forbidden() {
    let (controller, objects, _directory) = start().await;
    let mut failures = 0;

    controller.run_round(&mut failures).await;
    assert_eq!((failures, &objects.lock().state), (0, &Value::Null), "it waits for a ready pod");

    objects.lock().ready_replicas = 1;
    controller.run_round(&mut failures).await;
    assert_eq!(objects.lock().state["data"][STATE_KEY], EXISTING);
    assert_eq!(failures, 1);
}

#[tokio::test]
async fn retry_after_delays_the_next_round_within_limits() {
    let (controller, objects, _directory) = start().await;

    for (header, seconds, expected_failures) in
        [("40", 40, 0), ("1", 3, 0), ("86400", 300, 0), ("soon", 3, 1)]
    {
        objects.lock().throttle = Some(header);
        let mut failures = 0;
        let pause = controller.run_round(&mut failures).await;
        assert_eq!((pause.as_secs(), failures), (seconds, expected_failures), "{header}");
    }
}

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
