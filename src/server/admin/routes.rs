//! Assembles the gRPC services of a node.

use kvstore_api::Api;
use kvstore_api::admin::data_rpcs;
use kvstore_api::grpc::routes::{Bounds, public_services};
use kvstore_net::proto::admin::admin_service_server::AdminServiceServer;
use kvstore_net::proto::admin::etcd_admin_service_server::EtcdAdminServiceServer;
use kvstore_net::proto::admin::history_backup_service_server::HistoryBackupServiceServer;
use kvstore_net::proto::admin::maintenance_service_server::MaintenanceServiceServer;
use kvstore_net::proto::admin::security_service_server::SecurityServiceServer;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;

use crate::admin::AdminApi;

/// Returns the public services and the admin services.
pub fn grpc_routes(api: &Api, admin: AdminApi) -> Routes {
    let bounds = Bounds::of(api);

    // The generated servers have the same methods, but no common trait.
    macro_rules! admin_service {
        ($server:ident) => {
            bounds.around(
                $server::new(admin.clone())
                    .max_decoding_message_size(bounds.request_bytes)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .accept_compressed(CompressionEncoding::Zstd),
            )
        };
    }

    let routes = public_services(api, admin.health())
        .add_service(admin_service!(AdminServiceServer))
        .add_service(admin_service!(MaintenanceServiceServer))
        .add_service(admin_service!(SecurityServiceServer))
        .add_service(admin_service!(HistoryBackupServiceServer))
        .add_service(admin_service!(EtcdAdminServiceServer));
    data_rpcs::add_routes(routes, &bounds, &admin.api, &admin.operations.agent)
}
