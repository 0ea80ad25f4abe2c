//! Classifies the gRPC paths of the etcd API for the middleware, and explains the unsupported ones.

pub(super) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
const MAINTENANCE: &str = "/etcdserverpb.Maintenance/";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The HTTP/2 flow-control window of each stream on the etcd port. It is smaller than on the native
/// ports, because clients open many streams, and each is charged for its window while it is stalled.
pub const ETCD_STREAM_WINDOW: u32 = 64 << 10;

/// The largest message or frame whose buffer a long-lived stream keeps.
pub(crate) const KEPT_BUFFER_BYTES: usize = 2 << 10;

/// True if a gRPC path belongs to one of etcd's services, even if its method is unknown.
pub fn is_etcd_path(path: &str) -> bool {
    ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."]
        .iter()
        .any(|package| path.starts_with(package))
}

/// True for the calls that a client makes before it has a token.
pub(crate) fn is_open(path: &str) -> bool {
    matches!(path, AUTHENTICATE | AUTH_STATUS)
}

/// True for the calls that describe the node or the cluster.
pub(crate) fn is_monitoring(path: &str) -> bool {
    match path.strip_prefix(MAINTENANCE) {
        Some(method) => !matches!(method, "HashKV" | "Snapshot"),
        None => path.starts_with("/etcdserverpb.Cluster/"),
    }
}

/// Returns the name of a method that only administrators may call.
pub(crate) fn admin_method(path: &str) -> Option<&str> {
    path.strip_prefix(MAINTENANCE).filter(|it| matches!(*it, "HashKV" | "MoveLeader" | "Snapshot"))
}

pub(crate) fn streams_requests(path: &str) -> bool {
    matches!(path, WATCH | KEEP_ALIVE)
}

/// True for the calls that may last indefinitely.
pub fn is_waiting(path: &str) -> bool {
    streams_requests(path)
        || matches!(
            path,
            "/v3lockpb.Lock/Lock"
                | "/v3electionpb.Election/Campaign"
                | "/v3electionpb.Election/Observe"
        )
}

/// Returns the error message for a method of etcd that kvstore replaces with a command of its own.
pub(super) fn unsupported(path: &str) -> Option<String> {
    let (service, method) = path.strip_prefix("/etcdserverpb.")?.split_once('/')?;
    let advice = match (service, method) {
        ("Maintenance", "Hash") => "use HashKV or `kvstore cluster check`",
        ("Maintenance", "Downgrade") => {
            "nodes can return to the previous release until you run `kvstore cluster upgrade`"
        }
        ("Cluster", "MemberAdd") => "use `kvstore node add`",
        ("Cluster", "MemberPromote") => "`kvstore node add` promotes a node when it has caught up",
        ("Cluster", "MemberRemove") => "use `kvstore node remove`",
        ("Cluster", "MemberUpdate") => "use `kvstore node replace`",
        ("Auth", "AuthEnable" | "AuthDisable") => {
            "the setting kvstore.security.dir enables authentication"
        }
        ("Auth", "UserChangePassword") => "use `kvstore user password`",
        ("Auth", _) if method.starts_with("User") => "use `kvstore user`",
        ("Auth", _) if method.starts_with("Role") => "use `kvstore role`",
        _ => return None,
    };
    Some(format!("kvstore does not support etcd's {method} call; {advice}"))
}
