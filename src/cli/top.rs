//! `top`: a live view of each node's load and the cluster's alarms.

use std::time::Duration;

use kvstore_net::proto::admin::{
    ListSlowRequest, ListSlowResponse, NodeFigures, ObserveRequest, ObserveResponse,
};
use kvstore_net::proto::v1::{GetActivityRequest, GetActivityResponse};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, count};
use serde_json::Value;
use tokio::time::sleep;

use super::activity;
use super::admin::{InspectArgs, row, show_slow, slow_call};
use super::findings::Finding;

/// The rows in each table of `--requests`.
const REQUEST_ROWS: u8 = 5;

/// The refresh interval.
const EVERY: Duration = Duration::from_secs(2);

/// The escape sequence that clears the terminal and moves the cursor to the top.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

pub(super) const HELP: &str = "Refreshes until Ctrl-C on a terminal; otherwise prints once. Any node reports for the whole cluster.
P99 is the 99th percentile of request latency, and SYNC is that of log fsync latency.";

/// `kvstore top`.
#[derive(clap::Args)]
pub(super) struct Top {
    /// Also show the busiest keys and users, and the contacted node's slowest requests (needs the admin role)
    #[arg(long)]
    requests: bool,
    #[command(flatten)]
    look: InspectArgs,
}

/// The data of one refresh.
struct Screen {
    overview: ObserveResponse,
    requests: Option<(GetActivityResponse, ListSlowResponse)>,
}

impl Top {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.look.connection.client();
        let fetch = async || -> Result<Screen> {
            let overview = client.observe(ObserveRequest {}).await?;
            if !self.requests {
                return Ok(Screen { overview, requests: None });
            }

            let request =
                GetActivityRequest { limit: Some(REQUEST_ROWS.into()), ..Default::default() };
            let busiest = client.get_activity(request).await?;
            let mut slow: ListSlowResponse = client.list_slow(ListSlowRequest {}).await?;
            slow.calls.truncate(REQUEST_ROWS.into());
            Ok(Screen { overview, requests: Some((busiest, slow)) })
        };

        let mut screen = fetch().await?;
        if self.look.form.is_json() {
            return output.json(&screen.to_json()?);
        }
        if !Output::is_terminal() {
            return screen.show(output);
        }

        loop {
            output.bytes(CLEAR)?;
            screen.show(output)?;
            output.finish()?;

            screen = loop {
                sleep(EVERY).await;
                match fetch().await {
                    Ok(screen) => break screen,
                    Err(error) => {
                        output.line(&error.to_string())?;
                        output.finish()?;
                    }
                }
            };
        }
    }
}

impl Screen {
    fn show(self, output: &mut Output) -> Result<()> {
        output.table(&table(&self.overview.nodes))?;
        notes(self.overview).iter().try_for_each(|line| output.line(line))?;

        let Some((busiest, slow)) = self.requests else { return Ok(()) };
        output.line("")?;
        activity::show(output, &busiest)?;
        output.line("")?;
        show_slow(output, slow, false)
    }

    fn to_json(&self) -> Result<Value> {
        let object = serde_json::to_value(&self.overview);
        let mut object = object.map_err(|error| Error::Failed(error.to_string()))?;
        if let Some((busiest, slow)) = &self.requests {
            object["activity"] = activity::to_json(busiest);
            object["slowCalls"] = slow.calls.iter().map(slow_call).collect();
        }
        Ok(object)
    }
}

/// Returns a row for each node, below the heading.
fn table(nodes: &[NodeFigures]) -> Vec<Vec<String>> {
    let heading = ["NODE", "RELEASE", "LEADS", "CALLS/S", "ERRORS/S", "P99", "SYNC", "DISK"];
    let node = |node: &NodeFigures| {
        let total = node.disk_total_bytes;
        // Round up, as `df` does.
        let used = (100.0 * (total - node.disk_free_bytes) / total).ceil();
        row([
            &node.id,
            &node.release,
            &node.leaders.to_string(),
            &format!("{:.0}", node.calls),
            &format!("{:.1}", node.errors),
            &time(node.p99_seconds),
            &time(node.sync_p99_seconds),
            &if total > 0.0 { format!("{used:.0} %") } else { "-".to_owned() },
        ])
    };
    std::iter::once(row(heading)).chain(nodes.iter().map(node)).collect()
}

fn time(seconds: Option<f64>) -> String {
    seconds.map_or_else(|| "-".to_owned(), |seconds| format!("{:.1} ms", 1e3 * seconds))
}

/// Returns the lines below the table: unresponsive nodes, then alarms.
fn notes(answer: ObserveResponse) -> Vec<String> {
    let silent = answer.silent.iter();
    let mut lines: Vec<_> =
        silent.map(|node| format!("node {} does not respond: {}", node.id, node.reason)).collect();
    if answer.left_out > 0 {
        let left_out = count(answer.left_out.into(), "alarm or node", "alarms and nodes");
        lines.push(format!("not shown: {left_out}"));
    }
    lines.push(String::new());
    if answer.alarms.is_empty() {
        lines.push("no alarms".to_owned());
    }
    lines.extend(answer.alarms.into_iter().flat_map(|alarm| Finding::from(alarm).lines()));
    lines
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::admin::{Alarm, SilentNode};

    use super::*;

    #[test]
    fn overview_lists_nodes_and_then_alarms() {
        let busy = NodeFigures {
            id: "n1".to_owned(),
            release: "0.4.0".to_owned(),
            leaders: 5,
            calls: 4_100.4,
            errors: 0.2,
            p99_seconds: Some(0.0039),
            sync_p99_seconds: None,
            disk_total_bytes: 1_000.0,
            disk_free_bytes: 690.0,
        };
        let in_memory = NodeFigures { id: "n2".to_owned(), ..NodeFigures::default() };
        let rows = table(&[busy, in_memory]);
        assert_eq!(rows[1], ["n1", "0.4.0", "5", "4100", "0.2", "3.9 ms", "-", "31 %"]);
        assert_eq!(rows[2], ["n2", "", "0", "0", "0.0", "-", "-", "-"]);

        let mut answer = ObserveResponse::default();
        assert_eq!(notes(answer.clone()), ["", "no alarms"]);
        answer.silent = vec![SilentNode { id: "n3".to_owned(), reason: "it is off".to_owned() }];
        answer.alarms = vec![Alarm {
            name: "disk_full".to_owned(),
            severity: "page".to_owned(),
            text: "no room".to_owned(),
            remedy: "make some".to_owned(),
            nodes: vec!["n1".to_owned()],
        }];
        answer.left_out = 2;
        let expected = [
            "node n3 does not respond: it is off",
            "not shown: 2 alarms and nodes",
            "",
            "page  n1: no room",
            "      make some",
        ];
        assert_eq!(notes(answer), expected);
    }
}
