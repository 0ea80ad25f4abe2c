//! `/actuator/info` describes the running binary. The fields `build`, `git`, `os` and `process`
//! follow Spring Boot, `rust` replaces Spring's `java`, and `node` and `limits` are specific to
//! kvstore.

use kvstore_core::types::RequestLimits;
use serde_json::{Value, json};

use crate::monitoring::build_stamp::{self, UNKNOWN};

/// Node information that is only known at run time.
#[derive(Debug, Clone)]
pub struct Info {
    /// The node's id.
    pub node: String,
    /// The node's advertised host name or address.
    pub host: String,
    /// The name of the node's storage engine.
    pub engine: String,
    /// The configured shard count. `GetRing` reports the current count.
    pub shards: u32,
    /// Limits of one request.
    pub limits: RequestLimits,
}

impl Info {
    /// Builds the response body.
    pub(super) fn into_document(self) -> Value {
        let name = "kvstore";
        let stamp = build_stamp::current();
        let mut build = json!({
            "artifact": name,
            "group": name,
            "name": name,
            "version": env!("CARGO_PKG_VERSION"),
        });
        insert_known(&mut build, "time", stamp.time);

        let mut document = json!({
            "build": build,
            "os": os(),
            "process": process(),
            "rust": {"version": stamp.rustc, "target": stamp.target},
            "node": {
                "id": self.node,
                "host": self.host,
                "engine": self.engine,
                "shards": self.shards,
            },
            "limits": limits(&self.limits),
        });
        if let Some(git) = git() {
            document["git"] = git;
        }
        document
    }
}

fn insert_known(object: &mut Value, name: &str, value: &str) {
    if value != UNKNOWN {
        object[name] = value.into();
    }
}

/// Returns the commit that was built, or `None` if the source was not a git checkout.
fn git() -> Option<Value> {
    let stamp = build_stamp::current();
    let id = stamp.commit;
    if id == UNKNOWN {
        return None;
    }
    let mut git = json!({"commit": {"id": id}});
    insert_known(&mut git["commit"], "time", stamp.commit_time);
    insert_known(&mut git, "branch", stamp.branch);
    Some(git)
}

fn os() -> Value {
    let system = rustix::system::uname();
    json!({
        "name": system.sysname().to_string_lossy(),
        "version": system.release().to_string_lossy(),
        "arch": system.machine().to_string_lossy(),
    })
}

fn process() -> Value {
    let parent = rustix::process::getppid().map_or(0, |parent| parent.as_raw_nonzero().get());
    json!({
        "pid": std::process::id(),
        "parentPid": parent,
        "cpus": std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get),
    })
}

fn limits(limits: &RequestLimits) -> Value {
    json!({
        "keyBytes": limits.key_bytes,
        "valueBytes": limits.value_bytes,
        "batchEntries": limits.batch_entries,
        "batchBytes": limits.batch_bytes,
        "pageItems": limits.page_items,
        "pageBytes": limits.page_bytes,
        "requestBytes": limits.request_bytes,
    })
}
