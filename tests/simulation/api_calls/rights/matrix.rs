//! The authorization matrix: tests every method and path with ten kinds of caller, over gRPC,
//! gRPC-Web, REST and sessions.
//!
//! The test fails if a method or path is missing from the tables below. A new method or path
//! requires `admin` until the authentication middleware and the tables are updated.

use kvstore_net::proto::v1::{
    GetVersionRequest, ListVersionsRequest, PlanRollbackRequest, RollbackRequest,
};
use kvstore_net::proto::{DESCRIPTORS, OPENAPI};
use prost_types::FileDescriptorSet;

use super::*;

/// All callers that do not present an invalid credential.
const OPEN: &str = "ncPROWA";

/// All authenticated users.
const KNOWN: &str = "PROWA";

/// The users who may write some key.
const WRITERS: &str = "PWA";

/// The callers allowed to use each gRPC method. Key operations use a key in the prefix.
pub(super) const METHODS: [(&str, &str); 137] = [
    ("/kvstore.v1.KvService/Get", "RA"),
    ("/kvstore.v1.KvService/BatchGet", "RA"),
    ("/kvstore.v1.KvService/Range", "RA"),
    ("/kvstore.v1.KvService/Scan", "RA"),
    ("/kvstore.v1.KvService/Watch", "RA"),
    ("/kvstore.v1.KvService/Poll", "RA"),
    ("/kvstore.v1.KvService/Put", "WA"),
    ("/kvstore.v1.KvService/Delete", "WA"),
    ("/kvstore.v1.KvService/BatchPut", "WA"),
    ("/kvstore.v1.KvService/Txn", "WA"),
    ("/kvstore.v1.KvService/DeleteRange", "WA"),
    ("/kvstore.v1.KvService/Touch", "WA"),
    ("/kvstore.v1.KvService/Patch", "A"),
    ("/kvstore.v1.KvService/Count", "RA"),
    ("/kvstore.v1.KvService/GrantLease", WRITERS),
    ("/kvstore.v1.KvService/RenewLeases", WRITERS),
    ("/kvstore.v1.KvService/RevokeLease", WRITERS),
    ("/kvstore.v1.KvService/GetLease", KNOWN),
    ("/kvstore.v1.KvService/ListLeases", KNOWN),
    ("/kvstore.v1.KvService/Session", KNOWN),
    ("/kvstore.v1.KvService/GetRing", KNOWN),
    ("/kvstore.v1.KvService/Stats", "OA"),
    ("/kvstore.v1.AggregationService/Aggregate", "RA"),
    ("/kvstore.v1.QueryService/Query", "RA"),
    ("/kvstore.v1.QueryService/CreateIndex", "A"),
    ("/kvstore.v1.QueryService/ListIndexes", KNOWN),
    ("/kvstore.v1.QueryService/DropIndex", "A"),
    ("/kvstore.v1.UsageService/GetUsage", "RA"),
    ("/kvstore.v1.UsageService/GetActivity", "OA"),
    ("/kvstore.v1.UsageService/SetQuota", "A"),
    ("/kvstore.v1.UsageService/DeleteQuota", "A"),
    ("/kvstore.v1.UsageService/ListQuotas", KNOWN),
    ("/kvstore.v1.UsageService/ListTenants", KNOWN),
    ("/kvstore.v1.HistoryService/EnableHistory", "A"),
    ("/kvstore.v1.HistoryService/DisableHistory", "A"),
    ("/kvstore.v1.HistoryService/ListHistoryPolicies", KNOWN),
    ("/kvstore.v1.HistoryService/ListVersions", "RA"),
    ("/kvstore.v1.HistoryService/GetVersion", "RA"),
    ("/kvstore.v1.HistoryService/PlanRollback", "RA"),
    ("/kvstore.v1.HistoryService/Rollback", "A"),
    ("/kvstore.v1.HistoryService/PurgeHistory", "A"),
    ("/kvstore.v1.PastStateService/ReadAt", "RA"),
    ("/kvstore.v1.PastStateService/CountVersions", "RA"),
    ("/kvstore.v1.QueueService/ClaimJobs", "A"),
    ("/kvstore.v1.QueueService/RenewClaims", "A"),
    ("/kvstore.v1.QueueService/FailJob", "A"),
    ("/kvstore.v1.QueueService/RetryDeadJobs", "A"),
    ("/kvstore.v1.QueueService/ListQueues", "OA"),
    ("/kvstore.v1.FeedService/CreateFeed", "A"),
    ("/kvstore.v1.FeedService/DeleteFeed", "A"),
    ("/kvstore.v1.FeedService/ListFeeds", KNOWN),
    ("/kvstore.v1.FeedService/ReadFeed", KNOWN),
    ("/kvstore.v1.FeedService/AcknowledgeFeed", KNOWN),
    ("/kvstore.v1.PipelineService/Pipeline", KNOWN),
    ("/kvstore.v1.PipelineService/Multiplex", KNOWN),
    ("/kvstore.admin.v1.AdminService/Status", "OA"),
    ("/kvstore.admin.v1.AdminService/Observe", "OA"),
    ("/kvstore.admin.v1.AdminService/GetMetricsHistory", "OA"),
    ("/kvstore.admin.v1.AdminService/InspectNode", "OA"),
    ("/kvstore.admin.v1.AdminService/GetNodeConfig", "A"),
    ("/kvstore.admin.v1.AdminService/ListClusterSlow", "A"),
    ("/kvstore.admin.v1.AdminService/ListNodes", "OA"),
    ("/kvstore.admin.v1.AdminService/ListShards", "OA"),
    ("/kvstore.admin.v1.AdminService/GetClusterSettings", "OA"),
    ("/kvstore.admin.v1.AdminService/AddNode", "A"),
    ("/kvstore.admin.v1.AdminService/RemoveNode", "A"),
    ("/kvstore.admin.v1.AdminService/DrainNode", "A"),
    ("/kvstore.admin.v1.AdminService/ReplaceNode", "A"),
    ("/kvstore.admin.v1.AdminService/RenewNode", "A"),
    ("/kvstore.admin.v1.AdminService/MoveLeader", "A"),
    ("/kvstore.admin.v1.AdminService/UpdateClusterSettings", "A"),
    ("/kvstore.admin.v1.AdminService/FinishUpgrade", "A"),
    ("/kvstore.admin.v1.AdminService/SplitCluster", "A"),
    ("/kvstore.admin.v1.AdminService/StartCheck", "A"),
    ("/kvstore.admin.v1.AdminService/GetCheck", "OA"),
    ("/kvstore.admin.v1.AdminService/Compact", "A"),
    ("/kvstore.admin.v1.AdminService/Flush", "A"),
    ("/kvstore.admin.v1.AdminService/GetConfig", "A"),
    ("/kvstore.admin.v1.AdminService/CreateBackup", "A"),
    ("/kvstore.admin.v1.AdminService/ListBackups", "A"),
    ("/kvstore.admin.v1.AdminService/StartBackup", "A"),
    ("/kvstore.admin.v1.AdminService/BeginBackup", "A"),
    ("/kvstore.admin.v1.AdminService/ReadBackup", "A"),
    ("/kvstore.admin.v1.AdminService/EndBackup", "A"),
    ("/kvstore.admin.v1.AdminService/BeginRestore", "A"),
    ("/kvstore.admin.v1.AdminService/LoadRows", "A"),
    ("/kvstore.admin.v1.AdminService/LoadRequestIds", "A"),
    ("/kvstore.admin.v1.AdminService/EndRestore", "A"),
    ("/kvstore.admin.v1.AdminService/RestoreMetadata", "A"),
    ("/kvstore.admin.v1.AdminService/VerifyBackupFile", "A"),
    ("/kvstore.admin.v1.AdminService/ListSlow", "A"),
    ("/kvstore.admin.v1.AdminService/Echo", KNOWN),
    ("/kvstore.admin.v1.AdminService/EchoStream", KNOWN),
    ("/kvstore.admin.v1.AdminService/WhoAmI", KNOWN),
    ("/kvstore.admin.v1.AdminService/GetAccess", "A"),
    ("/kvstore.admin.v1.AdminService/SetRole", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteRole", "A"),
    ("/kvstore.admin.v1.AdminService/SetUser", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteUser", "A"),
    ("/kvstore.admin.v1.AdminService/AddToken", "A"),
    ("/kvstore.admin.v1.AdminService/DeleteToken", "A"),
    ("/kvstore.admin.v1.MaintenanceService/GetClusterHealth", "OA"),
    ("/kvstore.admin.v1.MaintenanceService/CordonNode", "A"),
    ("/kvstore.admin.v1.MaintenanceService/UncordonNode", "A"),
    ("/kvstore.admin.v1.MaintenanceService/CancelSplit", "A"),
    ("/kvstore.admin.v1.MaintenanceService/PostponeSplit", "A"),
    ("/kvstore.admin.v1.MaintenanceService/PredictSplit", "A"),
    ("/kvstore.admin.v1.MaintenanceService/PredictHistory", "A"),
    ("/kvstore.admin.v1.MaintenanceService/ListEvents", "OA"),
    ("/kvstore.admin.v1.MaintenanceService/RecordRestore", "A"),
    ("/kvstore.admin.v1.MaintenanceService/RevokeLeases", "A"),
    ("/kvstore.admin.v1.MaintenanceService/GetContinuousBackup", "A"),
    ("/kvstore.admin.v1.MaintenanceService/SetContinuousBackup", "A"),
    ("/kvstore.admin.v1.MaintenanceService/GetEtcdMode", "OA"),
    ("/kvstore.admin.v1.MaintenanceService/LoadEtcdRows", "A"),
    ("/kvstore.admin.v1.MaintenanceService/VerifyMigration", "A"),
    ("/kvstore.admin.v1.MaintenanceService/EndMigration", "A"),
    ("/kvstore.admin.v1.EtcdAdminService/SetPassword", "A"),
    ("/kvstore.admin.v1.EtcdAdminService/DeletePassword", "A"),
    ("/kvstore.admin.v1.EtcdAdminService/ListPasswords", "A"),
    ("/kvstore.admin.v1.EtcdAdminService/GetKeyspace", KNOWN),
    ("/kvstore.admin.v1.EtcdAdminService/GetKeyHistory", "RA"),
    ("/kvstore.admin.v1.HistoryBackupService/LoadHistoryPolicies", "A"),
    ("/kvstore.admin.v1.HistoryBackupService/LoadHistory", "A"),
    ("/kvstore.admin.v1.SecurityService/RevokeCertificate", "A"),
    ("/kvstore.admin.v1.SecurityService/ReinstateCertificate", "A"),
    ("/kvstore.admin.v1.SecurityService/AllowCertificates", "A"),
    ("/kvstore.admin.v1.SecurityService/ListCertificateRules", "A"),
    ("/kvstore.admin.v1.SecurityService/GetEncryption", "OA"),
    ("/kvstore.raft.v1.RaftService/Handshake", ""),
    ("/kvstore.raft.v1.RaftService/Exchange", ""),
    ("/kvstore.raft.v1.RaftService/SendFiles", ""),
    ("/kvstore.raft.v1.RaftService/Join", ""),
    ("/grpc.health.v1.Health/Check", OPEN),
    ("/grpc.health.v1.Health/Watch", OPEN),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", KNOWN),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", KNOWN),
];

/// A transaction that writes a key under the test prefix `a/`.
const TXN: &str = r#"{"conditions": [{"key": "a/1", "version": "0"}], "operations": [{"delete": {"key": "a/1"}}]}"#;

/// A rollback of a key under the test prefix.
const ROLLBACK: &str = r#"{"steps": [{"key": "a/1", "toVersion": "1", "ifVersion": "2"}]}"#;

const RENEWAL: &str = r#"{"claims": ["q/0000000000000000001-00000000000000000000000000000002/1"]}"#;
const FAILURE: &str = r#"{"claim": "q/0000000000000000001-00000000000000000000000000000002/1"}"#;

/// The callers allowed to use each HTTP path, with a sample request for a key in the prefix.
pub(super) const PATHS: [(&str, &str, &str, &str, &str); 106] = [
    ("GET", "/api/v1/kv/{key}", "/api/v1/kv/a/1", "", "RA"),
    ("PUT", "/api/v1/kv/{key}", "/api/v1/kv/a/1", r#"{"value": "1"}"#, "WA"),
    ("DELETE", "/api/v1/kv/{key}", "/api/v1/kv/a/2", "", "WA"),
    ("GET", "/api/v1/keys/{key}", "/api/v1/keys/a/1", "", "RA"),
    ("PUT", "/api/v1/keys/{key}", "/api/v1/keys/a/1", r#"{"value": "1"}"#, "WA"),
    ("DELETE", "/api/v1/keys/{key}", "/api/v1/keys/a/2", "", "WA"),
    ("GET", "/api/v1/json/{key}", "/api/v1/json/a/1", "", "RA"),
    ("PUT", "/api/v1/json/{key}", "/api/v1/json/a/1", "1", "WA"),
    ("DELETE", "/api/v1/json/{key}", "/api/v1/json/a/2", "", "WA"),
    ("GET", "/api/v1/text/{key}", "/api/v1/text/a/3", "", "RA"),
    ("PUT", "/api/v1/text/{key}", "/api/v1/text/a/3", "text", "WA"),
    ("DELETE", "/api/v1/text/{key}", "/api/v1/text/a/2", "", "WA"),
    ("POST", "/api/v1/kv/batch", "/api/v1/kv/batch", r#"{"a/1": "1"}"#, "WA"),
    ("POST", "/api/v1/kv/batch-get", "/api/v1/kv/batch-get", r#"{"keys": ["a/1"]}"#, "RA"),
    ("POST", "/api/v1/txn", "/api/v1/txn", TXN, "WA"),
    ("POST", "/api/v1/delete-range", "/api/v1/delete-range", r#"{"prefix": "a/"}"#, "WA"),
    ("GET", "/api/v1/kv/range", "/api/v1/kv/range?prefix=a/", "", "RA"),
    ("GET", "/api/v1/kv/scan", "/api/v1/kv/scan?prefix=a/", "", "RA"),
    ("GET", "/api/v1/watch", "/api/v1/watch?prefixes=a/&token=x", "", "RA"),
    ("GET", "/api/v1/poll", "/api/v1/poll?prefixes=a/&token=x", "", "RA"),
    ("POST", "/api/v1/poll", "/api/v1/poll", r#"{"prefixes": ["a/"], "token": "x"}"#, "RA"),
    ("PATCH", "/api/v1/json/{key}", "/api/v1/json/a/1", "{}", "A"),
    ("POST", "/api/v1/patch", "/api/v1/patch", r#"{"key": "a/1", "merge": "{}"}"#, "A"),
    ("POST", "/api/v1/touch", "/api/v1/touch", r#"{"key": "a/1"}"#, "WA"),
    ("POST", "/api/v1/range", "/api/v1/range", r#"{"prefix": "a/"}"#, "RA"),
    ("POST", "/api/v1/scan", "/api/v1/scan", r#"{"prefix": "a/"}"#, "RA"),
    ("POST", "/api/v1/count", "/api/v1/count", r#"{"prefix": "a/"}"#, "RA"),
    ("GET", "/api/v1/count", "/api/v1/count?prefix=a/", "", "RA"),
    ("GET", "/api/v1/aggregate", "/api/v1/aggregate?prefix=a/", "", "RA"),
    ("POST", "/api/v1/aggregate", "/api/v1/aggregate", r#"{"prefix": "a/"}"#, "RA"),
    ("GET", "/api/v1/query", "/api/v1/query?prefix=a/", "", "RA"),
    ("POST", "/api/v1/query", "/api/v1/query", r#"{"prefix": "a/"}"#, "RA"),
    ("POST", "/api/v1/indexes", "/api/v1/indexes", r#"{"name": "x", "fields": ["/n"]}"#, "A"),
    ("GET", "/api/v1/indexes", "/api/v1/indexes", "", KNOWN),
    ("DELETE", "/api/v1/indexes/{name}", "/api/v1/indexes/x", "", "A"),
    ("GET", "/api/v1/usage", "/api/v1/usage?prefix=a/", "", "RA"),
    ("GET", "/api/v1/activity", "/api/v1/activity", "", "OA"),
    ("POST", "/api/v1/quotas/set", "/api/v1/quotas/set", r#"{"prefix": "z/", "maxKeys": 9}"#, "A"),
    ("POST", "/api/v1/quotas/delete", "/api/v1/quotas/delete", r#"{"prefix": "z/"}"#, "A"),
    ("GET", "/api/v1/quotas", "/api/v1/quotas", "", KNOWN),
    ("GET", "/api/v1/quotas/tenants", "/api/v1/quotas/tenants", "", KNOWN),
    ("POST", "/api/v1/history/enable", "/api/v1/history/enable", r#"{"prefix": "a/"}"#, "A"),
    ("POST", "/api/v1/history/disable", "/api/v1/history/disable", r#"{"prefix": "a/"}"#, "A"),
    ("GET", "/api/v1/history/policies", "/api/v1/history/policies", "", KNOWN),
    ("GET", "/api/v1/history", "/api/v1/history?key=a/1", "", "RA"),
    ("GET", "/api/v1/history/version", "/api/v1/history/version?key=a/1&version=1", "", "RA"),
    (
        "GET",
        "/api/v1/history/rollback-plan",
        "/api/v1/history/rollback-plan?prefix=a/&timeMs=1",
        "",
        "RA",
    ),
    ("GET", "/api/v1/history/at", "/api/v1/history/at?key=a/1&timeMs=1", "", "RA"),
    ("GET", "/api/v1/history/count", "/api/v1/history/count?key=a/1", "", "RA"),
    ("POST", "/api/v1/history/rollback", "/api/v1/history/rollback", ROLLBACK, "A"),
    ("POST", "/api/v1/history/purge", "/api/v1/history/purge", r#"{"key": "a/2"}"#, "A"),
    ("POST", "/api/v1/watch", "/api/v1/watch", r#"{"prefixes": ["a/"], "token": "x"}"#, "RA"),
    ("POST", "/api/v1/leases", "/api/v1/leases", r#"{"ttl": 60}"#, WRITERS),
    ("GET", "/api/v1/leases", "/api/v1/leases", "", KNOWN),
    ("GET", "/api/v1/leases/{id}", "/api/v1/leases/7", "", KNOWN),
    ("DELETE", "/api/v1/leases/{id}", "/api/v1/leases/7", "", WRITERS),
    ("POST", "/api/v1/renew-leases", "/api/v1/renew-leases", r#"{"ids": ["7"]}"#, WRITERS),
    ("POST", "/api/v1/queues/claim", "/api/v1/queues/claim", r#"{"queue": "q", "limit": 0}"#, "A"),
    ("POST", "/api/v1/queues/renew", "/api/v1/queues/renew", RENEWAL, "A"),
    ("POST", "/api/v1/queues/fail", "/api/v1/queues/fail", FAILURE, "A"),
    ("POST", "/api/v1/queues/retry", "/api/v1/queues/retry", r#"{"queue": "q"}"#, "A"),
    ("GET", "/api/v1/queues", "/api/v1/queues", "", "OA"),
    ("POST", "/api/v1/feeds/create", "/api/v1/feeds/create", "{}", "A"),
    ("POST", "/api/v1/feeds/delete", "/api/v1/feeds/delete", "{}", "A"),
    ("GET", "/api/v1/feeds", "/api/v1/feeds", "", KNOWN),
    ("POST", "/api/v1/feeds/read", "/api/v1/feeds/read", "{}", KNOWN),
    ("POST", "/api/v1/feeds/acknowledge", "/api/v1/feeds/acknowledge", "{}", KNOWN),
    ("GET", "/api/v1/kv/stats", "/api/v1/kv/stats", "", "OA"),
    ("GET", "/api/v1/ring", "/api/v1/ring", "", KNOWN),
    ("GET", "/api/v1/whoami", "/api/v1/whoami", "", KNOWN),
    ("GET", "/api/v1/access", "/api/v1/access", "", "A"),
    ("PUT", "/api/v1/access/roles/{name}", "/api/v1/access/roles/x", "{}", "A"),
    ("DELETE", "/api/v1/access/roles/{name}", "/api/v1/access/roles/x", "", "A"),
    ("PATCH", "/api/v1/access/users/{name}", "/api/v1/access/users/x", "{}", "A"),
    ("POST", "/api/v1/access/users/{user}/tokens", "/api/v1/access/users/x/tokens", "{}", "A"),
    (
        "PUT",
        "/api/v1/access/revoked-certificates/{id}",
        "/api/v1/access/revoked-certificates/0",
        "{}",
        "A",
    ),
    (
        "DELETE",
        "/api/v1/access/revoked-certificates/{id}",
        "/api/v1/access/revoked-certificates/0",
        "",
        "A",
    ),
    (
        "POST",
        "/api/v1/access/users/{user}/allowed-certificates",
        "/api/v1/access/users/x/allowed-certificates",
        "{}",
        "A",
    ),
    ("GET", "/api/v1/access/certificate-rules", "/api/v1/access/certificate-rules", "", "A"),
    ("DELETE", "/api/v1/access/tokens/{id}", "/api/v1/access/tokens/0", "", "A"),
    ("DELETE", "/api/v1/access/users/{name}", "/api/v1/access/users/x", "", "A"),
    ("GET", "/api/v1/access/tomorrow", "/api/v1/access/tomorrow", "", "A"),
    ("GET", "/api/v1/access/", "/api/v1/access/users/../users/x", "", "A"),
    ("GET", "/openapi.json", "/openapi.json", "", KNOWN),
    ("GET", "/actuator", "/actuator", "", "OA"),
    ("GET", "/actuator/health", "/actuator/health", "", OPEN),
    ("GET", "/actuator/health/liveness", "/actuator/health/liveness", "", OPEN),
    ("GET", "/actuator/health/readiness", "/actuator/health/readiness", "", OPEN),
    ("GET", "/actuator/health/{*path}", "/actuator/health/raft", "", "OA"),
    ("GET", "/actuator/info", "/actuator/info", "", "OA"),
    ("GET", "/actuator/metrics", "/actuator/metrics", "", "OA"),
    ("GET", "/actuator/metrics/{name}", "/actuator/metrics/x", "", "OA"),
    ("GET", "/actuator/prometheus", "/actuator/prometheus", "", "OA"),
    ("GET", "/", "/", "", CALLERS),
    ("GET", "/app.js", "/app.js", "", CALLERS),
    ("HEAD", "/app.js", "/app.js", "", CALLERS),
    ("POST", "/app.js", "/app.js", "", KNOWN),
    ("GET", "/app.js/", "/app.js/", "", "A"),
    ("GET", "/pages.js", "/pages.js", "", CALLERS),
    ("GET", "/editor.js", "/editor.js", "", CALLERS),
    ("GET", "/style.css", "/style.css", "", CALLERS),
    ("GET", "/icon.svg", "/icon.svg", "", CALLERS),
    ("GET", "/licences.txt", "/licences.txt", "", CALLERS),
    ("GET", "/tomorrow", "/tomorrow", "", "A"),
    ("POST", "/kvstore.v1.KvService/Tomorrow", "/kvstore.v1.KvService/Tomorrow", "", "A"),
    ("POST", "kvstore.v1.KvService/Get", "/kvstore.v1.KvService//Get", "", "A"),
];

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> T {
    serde_json::from_str(json).expect("a request")
}

fn operations() -> Vec<(&'static str, Operation)> {
    let key = || "a/1".to_owned();
    let keys = BatchGetRequest { keys: vec![key()], ..BatchGetRequest::default() };
    let entries = HashMap::from([(key(), "1".to_owned())]);
    let prefix = Some("a/".to_owned());
    vec![
        ("Get", Operation::Get(get("a/1"))),
        ("BatchGet", Operation::BatchGet(keys)),
        ("Range", Operation::Range(RangeRequest { prefix, ..RangeRequest::default() })),
        ("Put", Operation::Put(put("a/1"))),
        ("Delete", Operation::Delete(DeleteRequest { key: key(), ..DeleteRequest::default() })),
        (
            "BatchPut",
            Operation::BatchPut(BatchPutRequest { entries, ..BatchPutRequest::default() }),
        ),
        ("Txn", Operation::Txn(parse(TXN))),
        ("Touch", Operation::Touch(parse(r#"{"key": "a/1"}"#))),
        ("Patch", Operation::Patch(parse(r#"{"key": "a/1", "merge": "{}"}"#))),
        ("Count", Operation::Count(parse(r#"{"prefix": "a/"}"#))),
        ("GrantLease", Operation::GrantLease(parse(r#"{"ttl": 60}"#))),
        ("RenewLeases", Operation::RenewLeases(parse(r#"{"ids": [7]}"#))),
        ("RevokeLease", Operation::RevokeLease(parse(r#"{"id": 7}"#))),
        ("GetLease", Operation::GetLease(parse(r#"{"id": 7}"#))),
        ("ListLeases", Operation::ListLeases(parse("{}"))),
    ]
}

/// Encodes a request for a key under the test prefix `a/`. Methods that take no key get an empty
/// message.
fn message(method: &str) -> Vec<u8> {
    let name = method.rsplit('/').next().unwrap_or_default();
    let message =
        operations().into_iter().find(|(it, _)| *it == name).map(
            |(_, operation)| match operation {
                Operation::Get(it) => it.encode_to_vec(),
                Operation::BatchGet(it) => it.encode_to_vec(),
                Operation::Range(it) => it.encode_to_vec(),
                Operation::Put(it) => it.encode_to_vec(),
                Operation::Delete(it) => it.encode_to_vec(),
                Operation::BatchPut(it) => it.encode_to_vec(),
                Operation::Txn(it) => it.encode_to_vec(),
                Operation::Touch(it) => it.encode_to_vec(),
                Operation::Patch(it) => it.encode_to_vec(),
                Operation::Count(it) => it.encode_to_vec(),
                Operation::GrantLease(it) => it.encode_to_vec(),
                Operation::RenewLeases(it) => it.encode_to_vec(),
                Operation::RevokeLease(it) => it.encode_to_vec(),
                Operation::GetLease(it) => it.encode_to_vec(),
                Operation::ListLeases(it) => it.encode_to_vec(),
            },
        );
    let scan = ScanRequest { prefix: Some("a/".to_owned()), ..ScanRequest::default() };
    // Use an invalid resume token, so that an authorized watch fails immediately instead of staying
    // open.
    let (prefixes, token) = (vec!["a/".to_owned()], "x".to_owned());
    let watch = WatchRequest { prefixes, token, ..WatchRequest::default() };
    message.unwrap_or_else(|| match name {
        // An encoded Scan request is also a valid DeleteRange request, because the fields set here
        // have the same protobuf field numbers in both.
        "Scan" | "DeleteRange" => scan.encode_to_vec(),
        "Aggregate" => {
            parse::<kvstore_net::proto::v1::AggregateRequest>(r#"{"prefix": "a/"}"#).encode_to_vec()
        }
        "Query" => {
            parse::<kvstore_net::proto::v1::QueryRequest>(r#"{"prefix": "a/"}"#).encode_to_vec()
        }
        "ListVersions" | "ReadAt" | "CountVersions" => {
            parse::<ListVersionsRequest>(r#"{"key": "a/1"}"#).encode_to_vec()
        }
        "GetVersion" => {
            parse::<GetVersionRequest>(r#"{"key": "a/1", "version": 1}"#).encode_to_vec()
        }
        "PlanRollback" => {
            parse::<PlanRollbackRequest>(r#"{"prefix": "a/", "timeMs": 1}"#).encode_to_vec()
        }
        "Rollback" => parse::<RollbackRequest>(ROLLBACK).encode_to_vec(),
        "GetKeyHistory" | "GetUsage" => get("a/1").encode_to_vec(),
        "ClaimJobs" => {
            parse::<kvstore_net::proto::v1::ClaimJobsRequest>(r#"{"queue": "q", "limit": 0}"#)
                .encode_to_vec()
        }
        "RetryDeadJobs" => get("q").encode_to_vec(),
        "RenewClaims" | "FailJob" => {
            parse::<kvstore_net::proto::v1::FailJobRequest>(FAILURE).encode_to_vec()
        }
        "Watch" | "Poll" => watch.encode_to_vec(),
        _ => Vec::new(),
    })
}

fn framed(method: &str) -> String {
    let message = message(method);
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    let frame = [&[0], &length[..], &message].concat();
    String::from_utf8(frame).expect("short lengths and texts are ASCII")
}

/// The paths of all methods that a node serves.
fn served() -> Vec<String> {
    let sets = [DESCRIPTORS, tonic_health::pb::FILE_DESCRIPTOR_SET];
    let files =
        sets.map(|set| FileDescriptorSet::decode(set).expect("descriptors")).map(|it| it.file);
    let mut paths: Vec<String> = Vec::new();
    for file in files.into_iter().flatten() {
        for service in &file.service {
            let path = |name: &str| format!("/{}.{}/{name}", file.package(), service.name());
            paths.extend(service.method.iter().map(|method| path(method.name())));
        }
    }
    let peers = include_str!("../../../../proto/kvstore/raft/v1/raft.proto").lines();
    let peers = peers.filter_map(|line| line.trim().strip_prefix("rpc ")?.split_once('('));
    paths.extend(peers.map(|(name, _)| format!("/kvstore.raft.v1.RaftService/{name}")));
    paths
}

#[tokio::test]
async fn every_method_allows_exactly_the_callers_in_its_row() {
    let node = Guarded::new();
    for path in served() {
        assert!(METHODS.iter().any(|(method, _)| *method == path), "{path} has no row");
    }
    for (method, allowed) in METHODS {
        for content_type in ["application/grpc", "application/grpc-web+proto"] {
            // gRPC-Web carries neither peer messages nor bidirectional streams.
            node.check(&format!("{method} as {content_type}"), allowed, || {
                Request::post(format!("http://node{method}"))
                    .version(::http::Version::HTTP_2)
                    .header(header::CONTENT_TYPE, content_type)
                    .header(header::TE, "trailers")
                    .body(framed(method))
                    .expect("a request")
            })
            .await;
        }
    }
}

#[tokio::test]
async fn every_path_allows_exactly_the_callers_in_its_row() {
    let node = Guarded::new();
    let described: Value = serde_json::from_str(OPENAPI).expect("JSON");
    for (path, methods) in described["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys() {
            let method = method.to_uppercase();
            if !["GET", "PUT", "POST", "DELETE", "PATCH"].contains(&&*method) {
                continue;
            }
            let has_row = PATHS.iter().any(|row| (row.0, row.1) == (&*method, &**path));
            assert!(has_row, "{method} {path} has no row");
        }
    }
    for (method, _, target, body, allowed) in PATHS {
        node.check(&format!("{method} {target}"), allowed, || {
            let request = Request::builder().method(method).uri(target);
            // Only a document's PATCH depends on the media type.
            let request = request.header(header::CONTENT_TYPE, "application/merge-patch+json");
            request.body(body.to_owned()).expect("a request")
        })
        .await;
    }
}

#[tokio::test]
async fn session_authorizes_each_operation_separately() {
    let node = Guarded::new();
    for letter in KNOWN.chars() {
        let requests: Vec<_> = (0..)
            .zip(operations())
            .map(|(id, (_, operation))| SessionRequest { id, operation: Some(operation) })
            .collect();
        let mut client = KvServiceClient::new(node.channel_for(letter));
        let answers = client.session(futures::stream::iter(requests)).await.expect("known");
        let answers: Vec<_> = answers.into_inner().collect().await;
        assert_eq!(answers.len(), operations().len(), "a refusal does not end the stream");
        for answer in answers {
            let answer = answer.expect("the stream stays open");
            let (name, _) = operations()[usize::try_from(answer.id).expect("small")];
            let method = format!("/kvstore.v1.KvService/{name}");
            let (_, allowed) = METHODS.iter().find(|row| row.0 == method).expect("a row");
            let is_refused = matches!(&answer.result, Some(session_response::Result::Status(status)) if status.code == 7);
            assert_eq!(is_refused, !allowed.contains(letter), "{name} by {letter}");
        }
    }
}

#[tokio::test]
async fn pipeline_authorizes_and_audits_each_call_separately() {
    const NAMES: [&str; 5] = ["Get", "Put", "Delete", "Patch", "Touch"];

    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || lines.clone());
    let _guard = capture_with(subscriber.finish());

    for letter in KNOWN.chars() {
        let codes = node.pipeline(letter, NAMES.map(|name| (name, message(name)))).await;
        for (name, code) in NAMES.into_iter().zip(codes) {
            let method = format!("/kvstore.v1.KvService/{name}");
            let (_, allowed) = METHODS.iter().find(|row| row.0 == method).expect("a row");
            assert_eq!(
                code == Code::PermissionDenied,
                !allowed.contains(letter),
                "{name} by {letter}"
            );
        }
    }

    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    let entry = log.lines().find(|line| line.contains("user-W")).expect("a denial");
    assert!(entry.contains(r#"method="/kvstore.v1.KvService/Get""#), "{entry}");
}
