//! Services with only the methods of release 0.2.0. Never edit this file.

use rest_over_grpc::handling as rest;
use kvstore::proto::admin::{self, admin_service_server::AdminService};
use kvstore::proto::v1::{self, kv_service_server::KvService};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

type Reply<T> = Result<Response<T>, Status>;

fn abort<T>() -> Reply<T> {
    Err(Status::aborted("from the mock"))
}

struct Mock;

#[tonic::async_trait]
impl KvService for Mock {
    async fn put(&self, _: Request<v1::PutRequest>) -> Reply<v1::PutResponse> { abort() }
    async fn get(&self, _: Request<v1::GetRequest>) -> Reply<v1::GetResponse> { abort() }
    async fn delete(&self, _: Request<v1::DeleteRequest>) -> Reply<v1::DeleteResponse> { abort() }
    async fn batch_put(&self, _: Request<v1::BatchPutRequest>) -> Reply<v1::BatchPutResponse> { abort() }
    async fn batch_get(&self, _: Request<v1::BatchGetRequest>) -> Reply<v1::BatchGetResponse> { abort() }
    async fn txn(&self, _: Request<v1::TxnRequest>) -> Reply<v1::TxnResponse> { abort() }
    async fn delete_range(&self, _: Request<v1::DeleteRangeRequest>) -> Reply<v1::DeleteRangeResponse> { abort() }
    async fn range(&self, _: Request<v1::RangeRequest>) -> Reply<v1::RangeResponse> { abort() }
    type ScanStream = BoxStream<v1::ScanResponse>;
    async fn scan(&self, _: Request<v1::ScanRequest>) -> Reply<Self::ScanStream> { abort() }
    type WatchStream = BoxStream<v1::WatchResponse>;
    async fn watch(&self, _: Request<v1::WatchRequest>) -> Reply<Self::WatchStream> { abort() }
    async fn poll(&self, _: Request<v1::PollRequest>) -> Reply<v1::PollResponse> { abort() }
    type SessionStream = BoxStream<v1::SessionResponse>;
    async fn session(&self, _: Request<Streaming<v1::SessionRequest>>) -> Reply<Self::SessionStream> { abort() }
    async fn stats(&self, _: Request<v1::StatsRequest>) -> Reply<v1::StatsResponse> { abort() }
    async fn get_ring(&self, _: Request<v1::GetRingRequest>) -> Reply<v1::GetRingResponse> { abort() }
}

#[tonic::async_trait]
impl AdminService for Mock {
    async fn status(&self, _: Request<admin::StatusRequest>) -> Reply<admin::StatusResponse> { abort() }
    async fn observe(&self, _: Request<admin::ObserveRequest>) -> Reply<admin::ObserveResponse> { abort() }
    async fn list_nodes(&self, _: Request<admin::ListNodesRequest>) -> Reply<admin::ListNodesResponse> { abort() }
    async fn add_node(&self, _: Request<admin::AddNodeRequest>) -> Reply<admin::AddNodeResponse> { abort() }
    async fn remove_node(&self, _: Request<admin::RemoveNodeRequest>) -> Reply<admin::RemoveNodeResponse> { abort() }
    async fn drain_node(&self, _: Request<admin::DrainNodeRequest>) -> Reply<admin::DrainNodeResponse> { abort() }
    async fn replace_node(&self, _: Request<admin::ReplaceNodeRequest>) -> Reply<admin::ReplaceNodeResponse> { abort() }
    async fn renew_node(&self, _: Request<admin::RenewNodeRequest>) -> Reply<admin::RenewNodeResponse> { abort() }
    async fn list_shards(&self, _: Request<admin::ListShardsRequest>) -> Reply<admin::ListShardsResponse> { abort() }
    async fn move_leader(&self, _: Request<admin::MoveLeaderRequest>) -> Reply<admin::MoveLeaderResponse> { abort() }
    async fn get_cluster_settings(&self, _: Request<admin::GetClusterSettingsRequest>) -> Reply<admin::GetClusterSettingsResponse> { abort() }
    async fn update_cluster_settings(&self, _: Request<admin::UpdateClusterSettingsRequest>) -> Reply<admin::UpdateClusterSettingsResponse> { abort() }
    async fn finish_upgrade(&self, _: Request<admin::FinishUpgradeRequest>) -> Reply<admin::FinishUpgradeResponse> { abort() }
    async fn compact(&self, _: Request<admin::CompactRequest>) -> Reply<admin::CompactResponse> { abort() }
    async fn flush(&self, _: Request<admin::FlushRequest>) -> Reply<admin::FlushResponse> { abort() }
    async fn get_config(&self, _: Request<admin::GetConfigRequest>) -> Reply<admin::GetConfigResponse> { abort() }
    async fn create_backup(&self, _: Request<admin::CreateBackupRequest>) -> Reply<admin::CreateBackupResponse> { abort() }
    async fn begin_backup(&self, _: Request<admin::BeginBackupRequest>) -> Reply<admin::BeginBackupResponse> { abort() }
    type ReadBackupStream = BoxStream<admin::ReadBackupResponse>;
    async fn read_backup(&self, _: Request<admin::ReadBackupRequest>) -> Reply<Self::ReadBackupStream> { abort() }
    async fn end_backup(&self, _: Request<admin::EndBackupRequest>) -> Reply<admin::EndBackupResponse> { abort() }
    async fn begin_restore(&self, _: Request<admin::BeginRestoreRequest>) -> Reply<admin::BeginRestoreResponse> { abort() }
    async fn load_rows(&self, _: Request<admin::LoadRowsRequest>) -> Reply<admin::LoadRowsResponse> { abort() }
    async fn end_restore(&self, _: Request<admin::EndRestoreRequest>) -> Reply<admin::EndRestoreResponse> { abort() }
    async fn list_slow(&self, _: Request<admin::ListSlowRequest>) -> Reply<admin::ListSlowResponse> { abort() }
    async fn echo(&self, _: Request<admin::EchoRequest>) -> Reply<admin::EchoResponse> { abort() }
    type EchoStreamStream = BoxStream<admin::EchoStreamResponse>;
    async fn echo_stream(&self, _: Request<Streaming<admin::EchoStreamRequest>>) -> Reply<Self::EchoStreamStream> { abort() }
    async fn who_am_i(&self, _: Request<admin::WhoAmIRequest>) -> Reply<admin::WhoAmIResponse> { abort() }
    async fn get_access(&self, _: Request<admin::GetAccessRequest>) -> Reply<admin::GetAccessResponse> { abort() }
    async fn set_role(&self, _: Request<admin::SetRoleRequest>) -> Reply<admin::SetRoleResponse> { abort() }
    async fn delete_role(&self, _: Request<admin::DeleteRoleRequest>) -> Reply<admin::DeleteRoleResponse> { abort() }
    async fn set_user(&self, _: Request<admin::SetUserRequest>) -> Reply<admin::SetUserResponse> { abort() }
    async fn delete_user(&self, _: Request<admin::DeleteUserRequest>) -> Reply<admin::DeleteUserResponse> { abort() }
    async fn add_token(&self, _: Request<admin::AddTokenRequest>) -> Reply<admin::AddTokenResponse> { abort() }
    async fn delete_token(&self, _: Request<admin::DeleteTokenRequest>) -> Reply<admin::DeleteTokenResponse> { abort() }
}

fn abort_rest<T>() -> Result<T, rest::Status> {
    Err(rest::Status::new(rest::Code::Aborted, "from the mock"))
}

pub struct RestMock;

impl v1::KvService for RestMock {
    async fn put(&self, _: v1::PutRequest, _: &mut rest::Context) -> Result<v1::PutResponse, rest::Status> { abort_rest() }
    async fn get(&self, _: v1::GetRequest, _: &mut rest::Context) -> Result<v1::GetResponse, rest::Status> { abort_rest() }
    async fn delete(&self, _: v1::DeleteRequest, _: &mut rest::Context) -> Result<v1::DeleteResponse, rest::Status> { abort_rest() }
    async fn batch_put(&self, _: v1::BatchPutRequest, _: &mut rest::Context) -> Result<v1::BatchPutResponse, rest::Status> { abort_rest() }
    async fn batch_get(&self, _: v1::BatchGetRequest, _: &mut rest::Context) -> Result<v1::BatchGetResponse, rest::Status> { abort_rest() }
    async fn txn(&self, _: v1::TxnRequest, _: &mut rest::Context) -> Result<v1::TxnResponse, rest::Status> { abort_rest() }
    async fn delete_range(&self, _: v1::DeleteRangeRequest, _: &mut rest::Context) -> Result<v1::DeleteRangeResponse, rest::Status> { abort_rest() }
    async fn range(&self, _: v1::RangeRequest, _: &mut rest::Context) -> Result<v1::RangeResponse, rest::Status> { abort_rest() }
    async fn scan(&self, _: v1::ScanRequest, _: &mut rest::Context) -> Result<rest::ResponseStream<v1::ScanResponse>, rest::Status> { abort_rest() }
    async fn watch(&self, _: v1::WatchRequest, _: &mut rest::Context) -> Result<rest::ResponseStream<v1::WatchResponse>, rest::Status> { abort_rest() }
    async fn poll(&self, _: v1::PollRequest, _: &mut rest::Context) -> Result<v1::PollResponse, rest::Status> { abort_rest() }
    async fn stats(&self, _: v1::StatsRequest, _: &mut rest::Context) -> Result<v1::StatsResponse, rest::Status> { abort_rest() }
    async fn get_ring(&self, _: v1::GetRingRequest, _: &mut rest::Context) -> Result<v1::GetRingResponse, rest::Status> { abort_rest() }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let get = Mock.get(Request::new(Default::default())).await;
    assert_eq!(get.unwrap_err().code(), Code::Aborted);

    let touch = Mock.touch(Request::new(Default::default())).await;
    assert_eq!(touch.unwrap_err().code(), Code::Unimplemented);

    let check = Mock.start_check(Request::new(Default::default())).await;
    assert_eq!(check.unwrap_err().code(), Code::Unimplemented);
}
