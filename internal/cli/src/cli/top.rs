//! `top`: a live view of each node's load and the cluster's alarms.

use std::time::Duration;

use tokio::time::sleep;

use super::admin::{InspectArgs, row};
use super::error::{Error, Result};
use super::findings::Finding;
use super::output::{Output, count};
use crate::proto::admin::{NodeFigures, ObserveRequest, ObserveResponse};

/// The refresh interval.
const EVERY: Duration = Duration::from_secs(2);

/// The escape sequence that clears the terminal and moves the cursor to the top.
const CLEAR: &[u8] = b"\x1b[H\x1b[2J";

pub(super) const HELP: &str = "Refreshes until Ctrl-C on a terminal; otherwise prints once. Any node reports for the whole cluster.
P99 is the 99th percentile of request latency, and SYNC is that of log fsync latency.";

/// `kvstore top`.
#[derive(clap::Args)]
pub(super) struct Top {
    #[command(flatten)]
    look: InspectArgs,
}

impl Top {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.look.connection.client();
        let mut answer = client.observe(ObserveRequest {}).await?;
        if self.look.form.is_json() {
            let object = serde_json::to_value(&answer);
            return output.json(&object.map_err(|error| Error::Failed(error.to_string()))?);
        }
        if !Output::is_terminal() {
            return show(output, answer);
        }

        loop {
            output.bytes(CLEAR)?;
            show(output, answer)?;
            output.finish()?;

            answer = loop {
                sleep(EVERY).await;
                match client.observe(ObserveRequest {}).await {
                    Ok(answer) => break answer,
                    Err(failure) => {
                        output.line(&Error::Call(failure).to_string())?;
                        output.finish()?;
                    }
                }
            };
        }
    }
}

fn show(output: &mut Output, answer: ObserveResponse) -> Result<()> {
    output.table(&table(&answer.nodes))?;
    notes(answer).iter().try_for_each(|line| output.line(line))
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
    use super::*;
    use crate::proto::admin::{Alarm, SilentNode};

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
