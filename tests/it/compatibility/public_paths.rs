//! Checks that every Rust item path that a release made public still resolves. This file only has
//! to compile. Never remove or rename a path here: add an alias to the crate's `compat.rs` instead.

#![allow(deprecated, unused_imports, reason = "the imports are the test")]

mod access {
    use kvstore::access::{
        ADMIN, ANONYMOUS, Access, Caller, Certificate, Changed, Connection, DOCUMENT_BYTES_MAX,
        Document, Granted, Issuer, IssuerKeys, KEY_HASH, Keys, LastToken, Locked, Need, OBSERVER,
        OPERATOR, PROOF, READER, Rights, Role, Running, Secrets, TOKEN, Token, TokenHash, User,
        UserChange, allow, hash_of_key, is_built_in, make_proof, make_token,
    };
}
mod api {
    use kvstore::api::{
        AdminApi, Admission, AdmissionLayer, Answering, Api, Asked, ChangeUsers, GateLayer,
        InFlight, Leaving, Member, Node, Observer, Operate, Operations, Others, SESSION,
        TraceLayer, UsersChanged, Web, grpc_routes, http_router,
    };
}
mod api_actuator {
    use kvstore::api::actuator::{Info, router};
}
mod backup {
    use kvstore::backup::{
        Added, Agent, Answering, Checked, Cut, Damage, Existing, FilePart, Found, Key, Listed,
        LoadRow, Loading, PART_BYTES, Part, Place, Prepared, Progress, Pruned, Restored, Scheduler,
        TakenShard, Trouble, check, create, give_up, list, newest, prune, restore, restore_part,
    };
}
mod backup_copy {
    use kvstore::backup::copy::{Made, Manifest, create, is_copy, shard_directory, verify};
}
mod bench {
    use kvstore::bench::{Args, Distribution, Error, Output, Transport, Workload, run};
}
mod cli {
    use kvstore::cli::run;
}
mod cluster {
    use kvstore::cluster::{
        Backups, Change, ClusterState, Epoch, Feature, Formed, Incarnation, Keep, Life, MadeBackup,
        Member, Members, NAME_BYTES_MAX, NODES_MAX, Newcomer, Node, NodeName, Placement, Program,
        Refused, ReplicaNumber, Replicas, Settings, Shard, Standing, Topology, Weight, Whole, Zone,
        is_name, key_hash, list, slice_of,
    };
}
mod command {
    use kvstore::command::{
        Change, Command, Commit, Condition, CopiedRow, Decided, Foreseen, Found, History,
        Malformed, Obstacle, Operation, OperationResult, Outcome, Prepare, Proposal, Rest, Split,
        Test, TtlSeconds, Txn, TxnAnswer, TxnId, TxnOutcome, TxnStep, Vote, Votes, decode_outcomes,
        encode_outcomes,
    };
}
mod config {
    use kvstore::config::{
        Backup, CLIENT_ENVIRONMENT, Cluster, Compaction, Config, ConfigError, Cors, Engine, Found,
        Grpc, HashRing, Http2, Jwt, KEYS, Key, Limits, Loaded, LogFormat, LogLevel, Logging, MASK,
        Member, Memory, Node, Origin, Problem, REPLICATION_FACTOR_MAX, Raft, Renew, Server,
        Setting, Shutdown, Sources, Storage, SyncMode, TEST_ENVIRONMENT, Traces, duration,
        endpoint, environment, environment_name, load, memory, size,
    };
}
mod error {
    use kvstore::error::{Error, Kind, Reason, Result};
}
mod machine {
    use kvstore::machine::StoredRow;
}
mod net {
    use kvstore::net::{
        BackupFile, Client, Endpoint, Failure, KeepAlive, Over, Scan, Watch, connect, open,
        open_over, root,
    };
}
mod net_tls {
    use kvstore::net::tls::{
        Authority, CA, CERTIFICATE, CallerSecurity, Connected, Credential, Expected, Facts, Files,
        ISSUER_KEYS, Issued, KEY, NodeFiles, NodeSecurity, PEER_PROTOCOL, SECRET, SECRETS_MAX,
        Stream, Subject, TOKEN, Unfit, channel_key, connect_as, connect_secured, facts, is_host,
        is_of_node, key_of, operator_proof, provider, speaks_no_tls,
    };
}
mod node {
    use kvstore::node::{
        Held, Inbound, Left, LogLimits, Meta, Node, NodeOptions, Origin, RESTORE, Recovery,
        ShardRoute, TABLE, check_meta, held, hold, is_empty, lose_log, lost_meta, take_over,
    };
}
mod peers {
    use kvstore::peers::{
        About, Addresses, Admits, Admitted, Copied, GREETING, GrpcTransport, Io, Joined, Local,
        PeerServer, PeerService, Progress, Reason, Refusal, Secret, Secured, Sent, Who, form, join,
        leads_here,
    };
}
mod peers_transport {
    use kvstore::peers::transport::{
        Answers, Failure, IN_FLIGHT_BYTES_MAX, Lane, Receiver, Transport,
    };
}
mod proto {
    use kvstore::proto::{DESCRIPTORS, OPENAPI};
}
mod proto_admin {
    use kvstore::proto::admin::{
        AddNodeRequest, AddNodeResponse, AddTokenRequest, AddTokenResponse, AdminService, Alarm,
        BackupFile, BackupSchedule, BackupShard, BeginBackupRequest, BeginBackupResponse,
        BeginRestoreRequest, BeginRestoreResponse, Change, ClusterSettings, CompactRequest,
        CompactResponse, ConfigValue, CreateBackupRequest, CreateBackupResponse, DeleteRoleRequest,
        DeleteRoleResponse, DeleteTokenRequest, DeleteTokenResponse, DeleteUserRequest,
        DeleteUserResponse, DrainNodeRequest, DrainNodeResponse, EchoRequest, EchoResponse,
        EchoStreamRequest, EchoStreamResponse, EndBackupRequest, EndBackupResponse,
        EndRestoreRequest, EndRestoreResponse, FinishUpgradeRequest, FinishUpgradeResponse,
        FlushRequest, FlushResponse, GetAccessRequest, GetAccessResponse,
        GetClusterSettingsRequest, GetClusterSettingsResponse, GetConfigRequest, GetConfigResponse,
        ListNodesRequest, ListNodesResponse, ListShardsRequest, ListShardsResponse,
        ListSlowRequest, ListSlowResponse, LoadRowsRequest, LoadRowsResponse, LoadedRow,
        MoveLeaderRequest, MoveLeaderResponse, Names, Node, NodeFigures, ObserveRequest,
        ObserveResponse, ReadBackupRequest, ReadBackupResponse, RemoveNodeRequest,
        RemoveNodeResponse, RenewNodeRequest, RenewNodeResponse, ReplaceNodeRequest,
        ReplaceNodeResponse, RestoredSlice, Role, SetRoleRequest, SetRoleResponse, SetUserRequest,
        SetUserResponse, Shard, ShardChange, SilentNode, SlowCall, StatusRequest, StatusResponse,
        Token, UpdateClusterSettingsRequest, UpdateClusterSettingsResponse, User, WhoAmIRequest,
        WhoAmIResponse, WriteStages,
    };
}
mod proto_admin_admin_service_client {
    use kvstore::proto::admin::admin_service_client::AdminServiceClient;
}
mod proto_admin_admin_service_server {
    use kvstore::proto::admin::admin_service_server::{
        AdminService, AdminServiceServer, SERVICE_NAME,
    };
}
mod proto_admin_loaded_row {
    use kvstore::proto::admin::loaded_row::Value;
}
mod proto_otlp {
    use kvstore::proto::otlp::{
        AnyValue, ExportRequest, ExportResponse, KeyValue, PartialSuccess, Resource, ResourceSpans,
        Scope, ScopeSpans, Span, SpanKind, SpanStatus, StatusCode,
    };
}
mod proto_otlp_any_value {
    use kvstore::proto::otlp::any_value::Value;
}
mod proto_otlp_trace_service_client {
    use kvstore::proto::otlp::trace_service_client::TraceServiceClient;
}
mod proto_otlp_trace_service_server {
    use kvstore::proto::otlp::trace_service_server::{
        SERVICE_NAME, TraceService, TraceServiceServer,
    };
}
mod proto_raft {
    use kvstore::proto::raft::{
        Challenge, Chunk, Complete, Done, ExchangeRequest, ExchangeResponse, FileInfo, FileList,
        Frame, HandshakeRequest, HandshakeResponse, Hello, JoinRequest, JoinResponse, Member,
        MemberAddress, Program, Proof, SendFilesRequest, SendFilesResponse, Wanted, Welcome,
    };
}
mod proto_raft_handshake_request {
    use kvstore::proto::raft::handshake_request::Step;
}
mod proto_raft_handshake_response {
    use kvstore::proto::raft::handshake_response::Step;
}
mod proto_raft_raft_service_client {
    use kvstore::proto::raft::raft_service_client::RaftServiceClient;
}
mod proto_raft_raft_service_server {
    use kvstore::proto::raft::raft_service_server::{RaftService, RaftServiceServer, SERVICE_NAME};
}
mod proto_raft_send_files_request {
    use kvstore::proto::raft::send_files_request::Step;
}
mod proto_raft_send_files_response {
    use kvstore::proto::raft::send_files_response::Step;
}
mod proto_rest {
    use kvstore::proto::rest::Transcoder;
}
mod proto_v1 {
    use kvstore::proto::v1::{
        AddOperation, AddResult, BatchGetRequest, BatchGetResponse, BatchPutRequest,
        BatchPutResponse, Condition, Consistency, DeleteOperation, DeleteRangeRequest,
        DeleteRangeResponse, DeleteRequest, DeleteResponse, Event, EventKind, GetOperation,
        GetRequest, GetResponse, GetResult, GetRingRequest, GetRingResponse, Item, KvService,
        Operation, OperationResult, PollRequest, PollResponse, PutOperation, PutRequest,
        PutResponse, RangeRequest, RangeResponse, RingNode, RingShard, ScanRequest, ScanResponse,
        SessionRequest, SessionResponse, ShardStats, StatsRequest, StatsResponse, TxnRequest,
        TxnResponse, WatchRequest, WatchResponse,
    };
}
mod proto_v1_condition {
    use kvstore::proto::v1::condition::Test;
}
mod proto_v1_get_response {
    use kvstore::proto::v1::get_response::Content;
}
mod proto_v1_item {
    use kvstore::proto::v1::item::Content;
}
mod proto_v1_kv_service_client {
    use kvstore::proto::v1::kv_service_client::KvServiceClient;
}
mod proto_v1_kv_service_server {
    use kvstore::proto::v1::kv_service_server::{KvService, KvServiceServer, SERVICE_NAME};
}
mod proto_v1_operation {
    use kvstore::proto::v1::operation::Kind;
}
mod proto_v1_operation_result {
    use kvstore::proto::v1::operation_result::Kind;
}
mod proto_v1_put_operation {
    use kvstore::proto::v1::put_operation::Content;
}
mod proto_v1_put_request {
    use kvstore::proto::v1::put_request::Content;
}
mod proto_v1_scan_response {
    use kvstore::proto::v1::scan_response::Content;
}
mod proto_v1_session_request {
    use kvstore::proto::v1::session_request::Operation;
}
mod proto_v1_session_response {
    use kvstore::proto::v1::session_response::Result;
}
mod raft {
    use kvstore::raft::{
        Budget, Committers, Lead, Replica, Room, Runs, Settings, Status, clock_is_due,
    };
}
mod raft_log {
    use kvstore::raft::log::{
        ClosedLog, GroupLog, GroupLogStatus, LogOptions, LogStatus, LogStore, READ_BYTES_MAX,
    };
}
mod raft_message {
    use kvstore::raft::message::{Envelope, Refusal, Reply, Request, Sleeper};
}
mod raft_state {
    use kvstore::raft::state::{
        CaughtUp, Received, Remaining, Remains, ReplicaState, SnapshotBuilder, SnapshotData,
        StateLog, StateMachine, Unflushed, catch_up, state_hash,
    };
}
mod raft_types {
    use kvstore::raft::types::{
        AppendReply, AppendRequest, Entry, GroupId, LeaderId, LogId, Membership, Outcomes, Payload,
        Random, ReplicaId, Runtime, Snapshot, SnapshotMeta, StoredMembership, TransferRequest,
        TypeConfig, Vote, VoteReply, VoteRequest, next_heartbeat, random_id, seeded,
    };
}
mod router {
    use kvstore::router::{
        Answerer, Figures, Filter, Item, Message, Page, PageLimits, Put, Query, Router, Snapshot,
        Start, Watcher, shard_of,
    };
}
mod server {
    use kvstore::server::{Error, Left, NO_RESTART_HELPS, Server, recover, restore, run};
}
mod shard {
    use kvstore::shard::{
        Document, DocumentScan, Freshness, HistoryLimits, ReadHandle, ScannedDocument, Shard,
        ShardReader, ShardStatus, key_text,
    };
}
mod state_machine {
    use kvstore::state_machine::{Changes, Event, EventKind, Marks, StoredRow, decode_events};
}
mod storage {
    use kvstore::storage::{
        BATCH_BYTES_MAX, Checkpoint, CheckpointFile, Direction, Durability, EngineStatus, Entry,
        EntryRef, Environment, EnvironmentStatus, Error, KEY_BYTES_MAX, KeyRange, Operation,
        RESERVED_PREFIX, Reader, Result, Scan, Seqno, StorageEngine, VALUE_BYTES_MAX, WriteBatch,
        check_name, check_table, checkpoint_files,
    };
}
mod storage_lsm {
    use kvstore::storage::lsm::{
        ClosedEngine, Compression, EngineFigures, Inspection, LevelFigures, LsmEnvironment,
        LsmOptions, PacerOptions, PickerOptions, RawEntry, TableOptions, Verification,
    };
}
mod storage_memory {
    use kvstore::storage::memory::MemoryEnvironment;
}
mod storage_sled {
    use kvstore::storage::sled::{SledEnvironment, SledOptions};
}
mod telemetry {
    use kvstore::telemetry::{
        Counted, Counts, Handles, Held, KeptCounters, KeptGauges, KeptHistogram, Measurements,
        Observed, Pace, Reading, Refusal, ReplicaMetrics, Timings,
    };
}
mod telemetry_alarms {
    use kvstore::telemetry::alarms::{Alarm, Alarms, Figures, Scheduled, Severity, Trend};
}
mod telemetry_engine {
    use kvstore::telemetry::engine::{EngineCollector, Figures};
}
mod telemetry_episodes {
    use kvstore::telemetry::episodes::{Ended, Episode};
}
mod telemetry_health {
    use kvstore::telemetry::health::{Check, ComponentHealth, Health, Objection, Status};
}
mod telemetry_logs {
    use kvstore::telemetry::logs::{LogFile, LogGuard, LogOptions, init};
}
mod telemetry_metrics {
    use kvstore::telemetry::metrics::{Metrics, OnScrape, Op, Operation, Outcome};
}
mod telemetry_slow {
    use kvstore::telemetry::slow::{Finished, SlowCall, SlowList, Subject};
}
mod telemetry_stages {
    use kvstore::telemetry::stages::{Passage, StageTimings, Stages, tell, timed};
}
mod telemetry_traces {
    use kvstore::telemetry::traces::{
        Fact, Parent, Running, Span, SpanId, TraceId, Traced, Tracer, read_state,
    };
}
mod telemetry_traces_current {
    use kvstore::telemetry::traces::current::{Call, InCall, known_trace_id, trace_id, traced};
}
mod ticket {
    use kvstore::ticket::{Caller, Ticket, ticket};
}
mod types {
    use kvstore::types::{
        KEY_BYTES_MAX, Key, REQUEST_ID_BYTES_MAX, REQUEST_ID_KEPT, RequestId, RequestLimits,
        ShardId, Value, Version, beyond_prefix,
    };
}
mod util_coding {
    use kvstore::util::coding::{Cursor, VARINT_BYTES_MAX, put_slice, put_varint};
}
mod util_fs {
    use kvstore::util::fs::{
        DAMAGED, DirLock, File, FileSystem, LOCK_FILE, MemoryFileSystem, Operation, RealFileSystem,
        Space, disk_usage, inspect_sealed, is_disk_full, is_out_of_handles, read_file, read_sealed,
        read_twice, replace_file, replace_twice, visit_usage, write_again, write_sealed,
    };
}
mod util_text {
    use kvstore::util::text::{NotText, Reader, decode};
}
mod util_time {
    use kvstore::util::time::{Clock, ManualClock, SystemClock, Timestamp};
}
mod wal {
    use kvstore::wal::{
        BODY_BYTES_MAX, BUCKETS, Background, Counts, Error, Histogram, Kind, Level, Options, Owner,
        OwnerSummary, Pin, Position, Record, RecordRef, Recovery, Result, SEGMENT_BYTES_MAX,
        SEGMENT_BYTES_MIN, Status, TornTail, Wal,
    };
}
