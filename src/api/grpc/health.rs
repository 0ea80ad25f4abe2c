//! `grpc.health.v1`: reports the node's readiness ([`Health`]), both for the whole server (`""`)
//! and for each service.
//!
//! | service | `Check` | `Watch` |
//! |---|---|---|
//! | `""` and the services in [`NAMES`] | `SERVING` or `NOT_SERVING` | the same, then each change |
//! | anything else | `NOT_FOUND` | `SERVICE_UNKNOWN`; the stream stays open |
//!
//! All streams end when the server stops, so that they do not delay shutdown.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt as _, stream};
use kvstore_core::telemetry::{self, Health};
use kvstore_net::proto::admin;
use kvstore_net::proto::v1::aggregation_service_server::AggregationServiceServer;
use kvstore_net::proto::v1::feed_service_server::FeedServiceServer;
use kvstore_net::proto::v1::history_service_server::HistoryServiceServer;
use kvstore_net::proto::v1::kv_service_server::KvServiceServer;
use kvstore_net::proto::v1::past_state_service_server::PastStateServiceServer;
use kvstore_net::proto::v1::pipeline_service_server::PipelineServiceServer;
use kvstore_net::proto::v1::query_service_server::QueryServiceServer;
use kvstore_net::proto::v1::queue_service_server::QueueServiceServer;
use kvstore_net::proto::v1::usage_service_server::UsageServiceServer;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{self, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::routes::SMALL_REQUEST_BYTES;
use crate::Api;

/// The service names that can be checked.
const NAMES: [&str; 16] = [
    "",
    KvServiceServer::<Api>::NAME,
    QueryServiceServer::<Api>::NAME,
    AggregationServiceServer::<Api>::NAME,
    UsageServiceServer::<Api>::NAME,
    HistoryServiceServer::<Api>::NAME,
    PastStateServiceServer::<Api>::NAME,
    QueueServiceServer::<Api>::NAME,
    FeedServiceServer::<Api>::NAME,
    PipelineServiceServer::<Api>::NAME,
    admin::admin_service_server::SERVICE_NAME,
    admin::maintenance_service_server::SERVICE_NAME,
    admin::etcd_admin_service_server::SERVICE_NAME,
    admin::security_service_server::SERVICE_NAME,
    admin::history_backup_service_server::SERVICE_NAME,
    HealthServer::<HealthService>::NAME,
];

/// The standard gRPC health service, backed by the node's readiness.
pub(crate) struct HealthService {
    health: Arc<Health>,
    stopping: CancellationToken,
}

impl HealthService {
    /// Creates a server that reports `health` until `stopping` is cancelled.
    pub(crate) fn server(health: Arc<Health>, stopping: CancellationToken) -> HealthServer<Self> {
        HealthServer::new(Self { health, stopping }).max_decoding_message_size(SMALL_REQUEST_BYTES)
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

fn to_serving_status(readiness: telemetry::Status) -> ServingStatus {
    if readiness == telemetry::Status::Up {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

#[tonic::async_trait]
impl health_server::Health for HealthService {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        if !NAMES.contains(&service.as_str()) {
            let names = NAMES[1..].join(", ");
            let message = format!("there is no such service; use one of {names}, or an empty name");
            return Err(Status::not_found(message));
        }
        Ok(Response::new(answer(to_serving_status(self.health.readiness()))))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let known = NAMES.contains(&request.into_inner().service.as_str());
        let stopping = self.stopping.clone();
        let answers = if known {
            let state = (self.health.changes(), true, stopping);
            stream::unfold(state, |(mut changes, first, stopping)| async move {
                if !first {
                    tokio::select! {
                        // Poll for changes first, so that the last status change is sent before the
                        // stream ends.
                        biased;
                        changed = changes.changed() => changed.ok()?,
                        () = stopping.cancelled() => return None,
                    }
                }
                let now = *changes.borrow_and_update();
                Some((to_serving_status(now), (changes, false, stopping)))
            })
            .left_stream()
        } else {
            // Keep the stream open, as the health protocol requires, because an unknown service may
            // become known later.
            let unknown = stream::iter([ServingStatus::ServiceUnknown]);
            unknown.chain(stream::pending().take_until(stopping.cancelled_owned())).right_stream()
        };

        let answers = answers.map(|status| Ok(answer(status)));
        Ok(Response::new(Box::pin(answers)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tonic_health::pb::health_server::Health as _;

    use super::*;

    async fn checked(reported: &HealthService, service: &str) -> ServingStatus {
        let request = HealthCheckRequest { service: service.to_owned() };
        let answer = reported.check(Request::new(request)).await.expect("it is known");
        answer.into_inner().status()
    }

    async fn next_status(
        watch: &mut <HealthService as health_server::Health>::WatchStream,
    ) -> ServingStatus {
        watch.next().await.expect("it stays open").expect("a state").status()
    }

    #[tokio::test(start_paused = true)]
    async fn check_and_watch_report_a_failed_disk_or_shard() {
        let failed = Arc::new(AtomicBool::new(false));
        let part = Arc::clone(&failed);
        let health = Arc::new(Health::new());
        health.works_unless(Box::new(move || {
            part.load(Ordering::Acquire).then(|| "a sync failed".to_owned())
        }));
        health.set_accepting(true);
        tokio::spawn(Health::watch(Arc::downgrade(&health)));
        let reported = HealthService { health, stopping: CancellationToken::new() };
        let mut watches = Vec::new();
        for service in NAMES {
            assert_eq!(checked(&reported, service).await, ServingStatus::Serving, "{service:?}");
            let request = HealthCheckRequest { service: service.to_owned() };
            let watch = reported.watch(Request::new(request)).await.expect("it is known");
            let mut watch = watch.into_inner();
            assert_eq!(next_status(&mut watch).await, ServingStatus::Serving, "{service:?}");
            watches.push(watch);
        }
        failed.store(true, Ordering::Release);
        for (service, mut watch) in NAMES.into_iter().zip(watches) {
            assert_eq!(next_status(&mut watch).await, ServingStatus::NotServing, "{service:?}");
            assert_eq!(checked(&reported, service).await, ServingStatus::NotServing, "{service:?}");
        }
    }
}
