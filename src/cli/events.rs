//! `kvstore events` lists what happened in the cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use clap::builder::PossibleValuesParser;
use kvstore_backup::points::format_time;
use kvstore_db::node::events::EventKind;
use kvstore_net::Client;
use kvstore_net::proto::admin::{ClusterEvent, ListEventsRequest};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::period;
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, print_message, visible};
use serde_json::{Value, json};

use super::admin::{InspectArgs, row};

const HELP: &str = "Examples:
  kvstore events
  kvstore events --kind range_delete --since 1h

Events are listed newest first, with times in UTC. The time of a range delete is just before its
first key was deleted, so `kvstore backup restore --at TIME` brings the keys back. In etcd mode,
pass the listed prefix to that command as --etcd-prefix.
Only admins see users and keys.";

/// The highest limit that a node accepts.
const LIMIT_MAX: u32 = 1_000;

/// Maximum number of omitted range deletes that are named below a truncated list.
const OMITTED_DELETES_MAX: usize = 3;

/// `kvstore events`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Events {
    /// List only events of this kind; may be repeated
    #[arg(long, value_name = "KIND", value_parser = PossibleValuesParser::new(EventKind::ALL.map(EventKind::name)))]
    kind: Vec<String>,
    /// List only events of this recent period, such as 15m, 1h or 7d
    #[arg(long, value_name = "DURATION", value_parser = period)]
    since: Option<u32>,
    /// Maximum number of events, from 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=i64::from(LIMIT_MAX)))]
    limit: u32,
    #[command(flatten)]
    look: InspectArgs,
}

impl Events {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let now_ms = SystemClock.now().as_millis();
        let request = ListEventsRequest {
            limit: self.limit,
            kinds: self.kind,
            since_ms: self.since.map_or(0, |it| now_ms.saturating_sub(u64::from(it) * 1_000)),
        };

        let client = self.look.connection.client();
        let list = client.list_events(request.clone()).await?;
        if self.look.form.is_json() {
            return output.json(&json!({
                "events": list.events.iter().map(to_json).collect::<Vec<_>>(),
                "truncated": list.truncated,
                "warning": list.warning,
            }));
        }

        let mut rows = vec![row(["TIME", "KIND", "NODE", "USER", "EVENT"])];
        rows.extend(list.events.iter().map(to_row));
        output.table(&rows)?;
        output.finish()?;

        if list.truncated {
            print_message("there are older events; raise --limit, or select some with --kind");
            for event in largest_omitted_deletes(&client, request, &list.events).await {
                let time = format_time(event.time_ms);
                print_message(&format!("not listed: {time} {}", visible(&event.text, false)));
            }
        }
        if !list.warning.is_empty() {
            print_message(&format!("warning: {}", list.warning));
        }
        Ok(())
    }
}

/// Returns the largest range deletes that match `request` but are not `listed`, so that routine
/// events do not hide them. Returns none after an error, because the list itself has succeeded.
async fn largest_omitted_deletes(
    client: &Client,
    mut request: ListEventsRequest,
    listed: &[ClusterEvent],
) -> Vec<ClusterEvent> {
    let kind = EventKind::RangeDelete.name().to_owned();
    if !request.kinds.is_empty() && !request.kinds.contains(&kind) {
        return Vec::new();
    }

    request.kinds = vec![kind];
    request.limit = LIMIT_MAX;
    let mut deletes = client.list_events(request).await.unwrap_or_default().events;

    let deleted = |event: &ClusterEvent| -> u64 {
        event.details.get("deleted").and_then(|count| count.parse().ok()).unwrap_or(0)
    };
    deletes.retain(|event| deleted(event) > 0 && !listed.contains(event));
    deletes.sort_by_key(|event| Reverse(deleted(event)));
    deletes.truncate(OMITTED_DELETES_MAX);
    deletes
}

fn to_row(event: &ClusterEvent) -> Vec<String> {
    let time = format_time(event.time_ms);
    let user = if event.user.is_empty() { "-" } else { &event.user };
    let cells = [&time, &event.kind, &event.node, user, &event.text];
    cells.iter().map(|cell| visible(cell, false).into_owned()).collect()
}

fn to_json(event: &ClusterEvent) -> Value {
    json!({
        "time": format_time(event.time_ms),
        "timeMs": event.time_ms,
        "kind": event.kind,
        "node": event.node,
        "user": event.user,
        "text": event.text,
        "details": event.details.iter().collect::<BTreeMap<_, _>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_milliseconds_and_no_control_characters() {
        let event = ClusterEvent {
            time_ms: 1_798_450_860_100,
            text: "a\n\u{1b}[2J".to_owned(),
            ..Default::default()
        };
        assert_eq!(to_row(&event), ["2026-12-28T09:41:00.100Z", "", "", "-", r"a\n\u001b[2J"]);
    }
}
