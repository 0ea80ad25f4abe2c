//! The released gRPC traits of the public services. A node serves the working traits.

use kvstore_internal_net::compat::streams::ReleasedStream;
use kvstore_internal_net::implement_released_service;
use tonic::codegen::BoxStream;

use crate::api::ResponseStream;

implement_released_service!(KvService for crate::api::Api {
    type ScanStream = ResponseStream<released::ScanResponse>;
    type SessionStream = ResponseStream<released::SessionResponse>;
    type WatchStream = ResponseStream<released::WatchResponse>;
});

implement_released_service!(QueryService for crate::api::Api {});

implement_released_service!(AdminService for crate::api::AdminApi {
    type EchoStreamStream = ResponseStream<released::EchoStreamResponse>;
    type ReadBackupStream =
        std::pin::Pin<Box<dyn futures::Stream<Item = Result<released::ReadBackupResponse, tonic::Status>> + Send>>;
});

implement_released_service!(MaintenanceService for crate::api::AdminApi {});

impl<T> ReleasedStream<T> for ResponseStream<T> {
    fn wrap(messages: BoxStream<T>) -> Self {
        Self::new(messages)
    }
}
