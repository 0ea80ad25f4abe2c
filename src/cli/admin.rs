//! Per-node operator commands: `stats`, `slow`, `status`, `health`, `compact` and `flush`.

use std::fmt::Display;

use futures::future::try_join;
use kvstore_net::proto::admin::{
    CompactRequest, FlushRequest, GetClusterHealthRequest, GetClusterHealthResponse,
    GetEncryptionResponse, ListSlowRequest, ListSlowResponse, SlowCall, StatusRequest,
    StatusResponse, WriteStages,
};
use kvstore_net::proto::v1::{StatsRequest, StatsResponse};
use kvstore_net::{Client, Failure};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use kvstore_tools::args::{Connection, OutputArgs};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, count, print_message, size, time, to_count, visible};
use serde_json::{Map, Value, json};
use tonic::Code;

use super::findings::Finding;
use super::{encryption, pending_split, shard_count};

/// Output and connection options shared by the administrative commands.
#[derive(clap::Args)]
pub(super) struct InspectArgs {
    #[command(flatten)]
    pub(super) form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl InspectArgs {
    /// Calls `look` on each endpoint in turn and prints the responses. If a node fails, reports the
    /// error, continues with the next node, and fails the command at the end.
    async fn each<A>(
        &self,
        output: &mut Output,
        look: impl AsyncFn(&Client) -> Result<A, Failure>,
        show: impl Fn(&mut Output, A, bool) -> Result<()>,
    ) -> Result<()> {
        let mut all = true;
        for client in self.connection.clients() {
            match look(&client).await {
                Ok(answer) => show(output, answer, self.form.is_json())?,
                Err(failure) => {
                    all = false;
                    output.finish()?;
                    print_message(&Error::Call(failure).to_string());
                }
            }
        }
        if all { Ok(()) } else { Err(Error::AlreadyReported) }
    }

    pub(super) async fn stats(self, output: &mut Output) -> Result<()> {
        self.each(output, async |client| client.stats(StatsRequest {}).await, show_stats).await
    }

    pub(super) async fn slow(self, output: &mut Output) -> Result<()> {
        self.each(output, async |client| client.list_slow(ListSlowRequest {}).await, show_slow)
            .await
    }

    /// Succeeds if every node is ready.
    pub(super) async fn health(self, output: &mut Output) -> Result<()> {
        let look = async |client: &Client| match client.status(StatusRequest {}).await {
            // A health probe may have no credentials, so fall back to the public readiness check.
            Err(failure)
                if matches!(failure.code, Code::Unauthenticated | Code::PermissionDenied) =>
            {
                let ready = client.is_ready().await?;
                let reason = "observe permission is required to see the reason";
                Ok(StatusResponse {
                    node: "the node".to_owned(),
                    ready,
                    not_ready_reason: if ready { "" } else { reason }.to_owned(),
                    ..StatusResponse::default()
                })
            }
            answer => answer,
        };

        self.each(output, look, |output, status, json| {
            let (node, reason) = (&status.node, &status.not_ready_reason);
            if json {
                output.json(&json!({ "node": node, "ready": status.ready, "reason": reason }))?;
            } else if status.ready {
                output.line(&format!("{node} is ready"))?;
            }

            if status.ready {
                return Ok(());
            }
            Err(Error::Failed(format!("NOT_SERVING: {node} is not ready: {reason}")))
        })
        .await
    }
}

/// Returns the health of all members, which is empty if the user may not observe the cluster.
pub(super) async fn cluster_health(client: &Client) -> Result<GetClusterHealthResponse, Failure> {
    request_health(client, GetClusterHealthRequest::default()).await
}

/// Like [`cluster_health`], with the links of all members.
pub(super) async fn cluster_health_with_links(
    client: &Client,
) -> Result<GetClusterHealthResponse, Failure> {
    let request = GetClusterHealthRequest { all_links: true, ..Default::default() };
    request_health(client, request).await
}

/// Like [`cluster_health`], with the optional parts that `request` selects.
pub(super) async fn request_health(
    client: &Client,
    request: GetClusterHealthRequest,
) -> Result<GetClusterHealthResponse, Failure> {
    match client.get_cluster_health(request).await {
        Err(failure) if failure.code == Code::PermissionDenied => {
            Ok(GetClusterHealthResponse::default())
        }
        response => response,
    }
}

/// `kvstore status`.
#[derive(clap::Args)]
pub(super) struct Status {
    /// Also show storage engine counters
    #[arg(long)]
    counters: bool,
    #[command(flatten)]
    look: InspectArgs,
}

impl Status {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let look = async |client: &Client| {
            let status = client.status(StatusRequest {}).await?;
            let (health, keys) =
                try_join(cluster_health(client), encryption::request(client)).await?;
            Ok((status, health, keys))
        };
        let show = |output: &mut Output, (status, health, keys), json| {
            show_status(output, status, &health, keys, json, self.counters)
        };
        self.look.each(output, look, show).await
    }
}

fn show_stats(output: &mut Output, stats: StatsResponse, json: bool) -> Result<()> {
    let mut operations: Vec<(String, u64)> =
        stats.operations.into_iter().map(|(name, count)| (name, to_count(count))).collect();
    operations.sort();

    if json {
        let shard = |shard: &kvstore_net::proto::v1::ShardStats| {
            json!({
                "shard": shard.shard,
                "keys": to_count(shard.keys),
                "bytes": to_count(shard.bytes),
                "exact": shard.exact,
                "version": to_count(shard.version),
                "writes": to_count(shard.writes),
                "reads": to_count(shard.reads),
            })
        };
        return output.json(&json!({
            "node": stats.node,
            "uptimeSeconds": stats.uptime_seconds,
            "keys": to_count(stats.keys),
            "bytes": to_count(stats.bytes),
            "exact": stats.exact,
            "diskBytes": to_count(stats.disk_bytes),
            "memoryBytes": to_count(stats.memory_bytes),
            "operations": operations.into_iter().map(|(n, c)| (n, c.into())).collect::<Map<_, _>>(),
            "shards": stats.shards.iter().map(shard).collect::<Vec<_>>(),
        }));
    }

    let mut rows = vec![
        pair("node", stats.node),
        pair("up for", age(stats.uptime_seconds)),
        pair("keys", mark_estimate(to_count(stats.keys), stats.exact)),
        pair("data", mark_estimate(size(to_count(stats.bytes)), stats.exact)),
        pair("on disk", size(to_count(stats.disk_bytes))),
        pair("in memory", size(to_count(stats.memory_bytes))),
    ];
    rows.extend(operations.into_iter().map(|(name, count)| pair(&name, count.to_string())));
    output.table(&rows)?;

    output.line("")?;
    let mut shards = vec![row(["SHARD", "KEYS", "DATA", "VERSION", "WRITES", "READS"])];
    shards.extend(stats.shards.iter().map(|shard| {
        vec![
            shard.shard.to_string(),
            mark_estimate(to_count(shard.keys), shard.exact),
            mark_estimate(size(to_count(shard.bytes)), shard.exact),
            to_count(shard.version).to_string(),
            to_count(shard.writes).to_string(),
            to_count(shard.reads).to_string(),
        ]
    }));
    output.table(&shards)?;

    if !stats.exact {
        output.line("")?;
        output.line("~ marks an estimate. Idle shards are being counted; run this again later.")?;
    }
    Ok(())
}

/// Formats a count or size, with a leading `~` if it is an estimate.
pub(super) fn mark_estimate(value: impl Display, is_exact: bool) -> String {
    format!("{}{value}", if is_exact { "" } else { "~" })
}

pub(super) fn show_slow(output: &mut Output, slow: ListSlowResponse, json: bool) -> Result<()> {
    if json {
        return output.json(&json!({
            "node": slow.node,
            "calls": slow.calls.iter().map(slow_call).collect::<Vec<_>>(),
        }));
    }

    let now = SystemClock.now();
    let heading =
        ["NODE", "AGO", "CALL", "TOOK", "QUEUE", "LOG", "MAJORITY", "APPLY", "RESULT", "KEY"];
    let mut rows = vec![row(heading)];

    rows.extend(slow.calls.iter().map(|call| {
        let stage = |seconds: fn(&WriteStages) -> f64| {
            call.stages.as_ref().map_or_else(|| "-".to_owned(), |stages| time(seconds(stages)))
        };
        let more = if call.more_keys > 0 { format!(" +{}", call.more_keys) } else { String::new() };
        let result = if call.reason.is_empty() { "ok" } else { &call.reason };
        vec![
            slow.node.clone(),
            age(now.saturating_since(Timestamp::from_millis(call.began_ms)).as_secs_f64()),
            call.op.clone(),
            time(call.seconds),
            stage(|stages| stages.queue_seconds),
            stage(|stages| stages.log_seconds),
            stage(|stages| stages.majority_seconds),
            stage(|stages| stages.apply_seconds),
            result.to_owned(),
            format!("{}{more}", visible(&call.key, false)),
        ]
    }));

    // The column is last, because scripts select the other columns by position.
    if slow.calls.iter().any(|call| !call.user.is_empty()) {
        let users =
            slow.calls.iter().map(|it| if it.user.is_empty() { "-" } else { it.user.as_str() });
        for (row, user) in rows.iter_mut().zip(std::iter::once("USER").chain(users)) {
            row.push(visible(user, false).into_owned());
        }
    }
    output.table(&rows)
}

pub(super) fn slow_call(call: &SlowCall) -> Value {
    let stages = call.stages.as_ref().map(|stages| {
        json!({
            "queueSeconds": stages.queue_seconds,
            "logSeconds": stages.log_seconds,
            "majoritySeconds": stages.majority_seconds,
            "applySeconds": stages.apply_seconds,
        })
    });
    json!({
        "op": call.op,
        "key": call.key,
        "moreKeys": call.more_keys,
        "beganMs": call.began_ms,
        "seconds": call.seconds,
        "stages": stages,
        "reason": call.reason,
        "user": call.user,
    })
}

fn show_status(
    output: &mut Output,
    status: StatusResponse,
    health: &GetClusterHealthResponse,
    keys: Option<GetEncryptionResponse>,
    json: bool,
    counters: bool,
) -> Result<()> {
    let own = health.nodes.iter().find(|node| node.id == status.node).cloned().unwrap_or_default();
    let mut figures: Vec<(String, f64)> = status.engine_figures.into_iter().collect();
    figures.sort_by(|a, b| a.0.cmp(&b.0));
    let alarms: Vec<_> = status.alarms.into_iter().map(Finding::from).collect();

    if json {
        let figures: Map<String, Value> =
            figures.into_iter().map(|(name, figure)| (name, figure.into())).collect();
        let mut object = json!({
            "node": status.node,
            "version": status.version,
            "engine": status.engine,
            "ready": status.ready,
            "notReadyReason": status.not_ready_reason,
            "writable": status.writable,
            "cordoned": own.cordoned,
            "degradation": own.degradation,
            "leaderZones": health.leader_zones,
            "etcdMode": health.etcd_mode,
            "etcdUrl": own.etcd_url,
            "splitCancellation": health.split_cancellation,
            "pendingSplit": pending_split::to_json(health.pending_split.as_ref()),
            "resharding": shard_count::resharding_to_json(health),
            "nodesWithoutReplicas": shard_count::empty_nodes_to_json(health),
            "shards": status.shards,
            "uptimeSeconds": status.uptime_seconds,
            "diskBytes": to_count(status.disk_bytes),
            "memoryBytes": to_count(status.memory_bytes),
            "engineFigures": figures,
            "damage": status.damage,
            "backupSeconds": status.backup_seconds,
            "backupTrouble": status.backup_trouble,
            "alarms": alarms.iter().map(Finding::to_json).collect::<Vec<_>>(),
        });
        if let Some(keys) = keys {
            object["encryption"] = encryption::to_json(&keys);
        }
        return output.json(&object);
    }

    let ready = match status.not_ready_reason {
        reason if !status.ready => format!("no: {reason}"),
        _ => "yes".to_owned(),
    };
    let mut rows = vec![
        pair("node", status.node),
        pair("version", status.version),
        pair("up for", age(status.uptime_seconds)),
        pair("ready", ready),
        pair("takes writes", if status.writable { "yes" } else { "no" }),
        pair("shards", status.shards.to_string()),
        pair("engine", status.engine),
        pair("on disk", size(to_count(status.disk_bytes))),
        pair("in memory", size(to_count(status.memory_bytes))),
    ];

    if health.etcd_mode {
        let url = if own.etcd_url.is_empty() { "an unpublished URL" } else { &own.etcd_url };
        rows.push(pair("etcd mode", format!("yes, at {url}")));
    }
    if own.cordoned {
        rows.push(pair("cordoned", "yes"));
    }
    if !health.leader_zones.is_empty() {
        rows.push(pair("leader zones", health.leader_zones.join(", ")));
    }
    if !health.split_cancellation.is_empty() {
        rows.push(pair("split cancelled", &health.split_cancellation));
    }
    rows.extend(health.pending_split.iter().map(|it| pair("split", pending_split::notice(it))));
    rows.extend(shard_count::resharding_notice(health).map(|notice| pair("resharding", notice)));
    rows.extend(shard_count::empty_node_rows(health));
    rows.extend(keys.iter().flat_map(encryption::rows));
    rows.extend(status.damage.into_iter().map(|damage| pair("damage", damage)));

    if status.backup_seconds > 0.0 {
        let now = SystemClock.now().as_millis();
        #[expect(clippy::cast_precision_loss, reason = "an age is shown in few digits")]
        let passed = (now as f64 / 1_000.0 - status.backup_seconds).max(0.0);
        rows.push(pair("last backup", format!("{} ago", age(passed))));
    }
    if !status.backup_trouble.is_empty() {
        rows.push(pair("backups fail", status.backup_trouble));
    }
    rows.extend(alarms.into_iter().map(|alarm| {
        pair("alarm", format!("{}: {}; {}", alarm.severity, alarm.text, alarm.remedy))
    }));
    if counters {
        rows.extend(figures.into_iter().map(|(name, figure)| pair(&name, figure.to_string())));
    }

    output.table(&rows)
}

/// `kvstore compact`.
#[derive(clap::Args)]
pub(super) struct Compact {
    /// Compact only this shard
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u32>,
    #[command(flatten)]
    look: InspectArgs,
}

impl Compact {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = CompactRequest { shard: self.shard };
        let shards = self.look.connection.client().compact(request).await?.shards;
        let said = format!("compacted {}", count(shards.into(), "shard", "shards"));
        self.look.form.done(output, &said, &json!({ "shards": shards }))
    }
}

/// `kvstore flush`.
#[derive(clap::Args)]
pub(super) struct Flush {
    #[command(flatten)]
    look: InspectArgs,
}

impl Flush {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        self.look.connection.client().flush(FlushRequest {}).await?;
        self.look.form.done(output, "flushed", &json!({ "flushed": true }))
    }
}

pub(super) fn pair(name: &str, value: impl Into<String>) -> Vec<String> {
    vec![name.to_owned(), value.into()]
}

pub(super) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}
