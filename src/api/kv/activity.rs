//! `GetActivity`: adds up the request samples of all nodes, and hides the keys that the client may
//! not read.

use kvstore_core::access::Permission;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_net::proto::v1::{Activity, GetActivityRequest, GetActivityResponse};

use crate::activity::BYTES_PER_WEIGHT;
use crate::call::Call;
use crate::kv::RunningCall;
use crate::kv::usage::checked_limit;
use crate::{Api, ClusterFuture};

const LIMIT_DEFAULT: u32 = 10;
const LIMIT_MAX: u32 = 100;

/// Concatenates the samples of the named node, or of all nodes. Returns `None` during a shutdown.
pub(crate) type ActivityCollector =
    Box<dyn Fn(String) -> Option<ClusterFuture<GetActivityResponse>> + Send + Sync>;

impl Api {
    /// Sets how `GetActivity` reaches the other nodes. Only the first call has an effect.
    pub fn collect_activity_with(&self, collector: ActivityCollector) {
        self.0.activity_collector.get_or_init(|| collector);
    }

    /// Returns this node's samples.
    pub fn local_activity(&self) -> GetActivityResponse {
        self.0.activity.report()
    }

    /// Lists the busiest keys and users. Like other monitoring calls, it works on a degraded node.
    pub async fn get_activity(
        &self,
        request: GetActivityRequest,
        call: Call,
    ) -> Result<GetActivityResponse> {
        let started = RunningCall::now(Rpc::GetActivity, call.subject(""));
        self.observed_since(started, Box::pin(self.collect_activity(request, call))).await
    }

    async fn collect_activity(
        &self,
        request: GetActivityRequest,
        mut call: Call,
    ) -> Result<GetActivityResponse> {
        self.authorize(&call.caller, Permission::Observe).map(drop)?;
        let limit = checked_limit(request.limit.unwrap_or(LIMIT_DEFAULT), LIMIT_MAX)?;

        let unavailable = || Error::new(Reason::NotServing, "the node is starting or stopping");
        let collect = self.0.activity_collector.get().ok_or_else(unavailable)?;
        let mut response = collect(request.node).ok_or_else(unavailable)?.await?;
        keep_busiest(&mut response.keys, limit);
        keep_busiest(&mut response.users, limit);

        // A stale copy of the users suffices for monitoring, but not for revealing keys.
        let is_current = self.renew_unlogged(&mut call.caller).is_ok();
        for key in &mut response.keys {
            // Permissions are prefixes, so one that covers a truncated key covers the whole key.
            let start = key.name.strip_suffix('…').unwrap_or(&key.name).as_bytes();
            let may_read = call.caller.rights().is_none_or(|rights| rights.read.contains(start));
            if !(is_current && may_read) {
                key.name.clear();
                key.hidden = true;
            }
        }
        Ok(response)
    }
}

/// Adds up the rates of each name, and keeps `limit` names. Half of them are chosen by weight,
/// because a few large writes would never rank by their request rate.
fn keep_busiest(all: &mut Vec<Activity>, limit: usize) {
    all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    all.dedup_by(|next, kept| {
        let is_same = next.name == kept.name;
        if is_same {
            kept.reads_per_second += next.reads_per_second;
            kept.writes_per_second += next.writes_per_second;
            kept.written_bytes_per_second += next.written_bytes_per_second;
        }
        is_same
    });

    sort_descending(all, requests);
    if let Some(rest) = all.get_mut(limit.div_ceil(2)..) {
        sort_descending(rest, weight);
    }
    all.truncate(limit);
    sort_descending(all, requests);
}

fn sort_descending(all: &mut [Activity], rate: fn(&Activity) -> f64) {
    // Ties are broken by a hash, because the order of the names would reveal part of a hidden key.
    let hash = |it: &Activity| xxhash_rust::xxh64::xxh64(it.name.as_bytes(), 0);
    all.sort_unstable_by(|a, b| rate(b).total_cmp(&rate(a)).then_with(|| hash(a).cmp(&hash(b))));
}

fn requests(activity: &Activity) -> f64 {
    activity.reads_per_second + activity.writes_per_second
}

fn weight(activity: &Activity) -> f64 {
    requests(activity) + activity.written_bytes_per_second / f64::from(BYTES_PER_WEIGHT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_and_large_writes_are_kept() {
        let writes = |name: &str, rate, bytes| Activity {
            name: name.to_owned(),
            writes_per_second: rate,
            written_bytes_per_second: bytes,
            ..Default::default()
        };
        let hot = writes("hot", 60.0, 1.0);
        let large = writes("large", 2.0, 2e6);

        let mut all = vec![hot.clone(), writes("warm", 100.0, 1.0), large.clone(), hot];
        keep_busiest(&mut all, 2);
        assert_eq!(all, [writes("hot", 120.0, 2.0), large]);
    }
}
