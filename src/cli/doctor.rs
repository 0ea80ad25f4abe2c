//! `doctor`: everything that is wrong with a cluster. The nodes tell their alarms, and this command
//! adds what only a caller sees: nodes that are not reached from here, names that lead to another
//! node, clocks that differ, and the files of a node on this machine (`local`).

mod local;

use std::collections::BTreeSet;

use futures::future::join_all;
use serde_json::{Value, json};
use tonic::Code;

use super::admin::InspectArgs;
use super::args::{ConfigArgs, Connection};
use super::error::{Error, Result};
use super::findings::Finding;
use super::output::{Output, count};
use crate::net::Endpoint;
use crate::proto::admin::{
    ListNodesRequest, Node, ObserveRequest, ObserveResponse, SilentNode, StatusRequest,
};
use crate::util::time::{Clock as _, SystemClock};

pub(super) const HELP: &str =
    "Asks all nodes, and tries each of them from here. On the machine of a node it also looks at the data
directory that `kvstore serve` would use with the same options.
Exit codes: 0 nothing is wrong, 1 something is.";

/// Seconds by which two clocks may differ. Tokens and certificates end by them.
const CLOCKS_MAX: f64 = 1.0;

/// `kvstore doctor`.
#[derive(clap::Args)]
pub(super) struct Doctor {
    #[command(flatten)]
    look: InspectArgs,
    #[command(flatten)]
    config: ConfigArgs,
}

/// The clock of a node, compared with that of this machine.
#[derive(Debug, Clone, PartialEq)]
struct Offset {
    node: String,
    /// Seconds that it is ahead.
    ahead: f64,
    /// How much that may be wrong, in seconds.
    error: f64,
}

impl Doctor {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let Self { look, config } = self;
        let (mut findings, answered) = ask(&look.connection).await?;
        findings.extend(local::look(config));
        if look.form.is_json() {
            let findings: Vec<Value> = findings.iter().map(Finding::to_json).collect();
            output.json(&json!({ "nodes": answered, "findings": findings }))?;
        } else if findings.is_empty() {
            let nodes = count(answered as u64, "node answers", "nodes answer");
            output.line(&format!("nothing is wrong: {nodes}"))?;
        } else {
            for line in findings.iter().flat_map(Finding::lines) {
                output.line(&line)?;
            }
        }
        if findings.is_empty() { Ok(()) } else { Err(Error::Told) }
    }
}

/// Returns what the nodes tell, and what is to be seen from here. Counts the nodes that answer.
async fn ask(connection: &Connection) -> Result<(Vec<Finding>, usize)> {
    let client = connection.client();
    let observed = match client.observe(ObserveRequest {}).await {
        Ok(observed) => observed,
        Err(failure) if failure.code == Code::Unimplemented => {
            let text = "the node that was asked has an older program, and tells no alarms";
            let older = Finding::warn("older", &[], text.to_owned(), "upgrade it");
            return Ok((vec![older], 1));
        }
        Err(failure) if failure.is_unconnected() => {
            let remedy = "start the nodes, or name one that runs by --endpoint";
            let alone = Finding::warn("unreachable", &[], failure.to_string(), remedy);
            return Ok((vec![alone], 0));
        }
        Err(failure) => return Err(failure.into()),
    };
    let nodes = client.list_nodes(ListNodesRequest {}).await?.nodes;
    let silent: BTreeSet<String> = observed.silent.iter().map(|node| node.id.clone()).collect();
    let answered = observed.nodes.len();
    let mut findings = of_nodes(observed);
    let visits = nodes.iter().filter(|node| !silent.contains(&node.id));
    let mut clocks = vec![Offset { node: "this machine".to_owned(), ahead: 0.0, error: 0.0 }];
    for visited in join_all(visits.map(|node| visit(connection, node))).await {
        match visited {
            Ok(clock) => clocks.extend(clock),
            Err(finding) => findings.push(finding),
        }
    }
    findings.extend(compare(&clocks));
    Ok((findings, answered))
}

/// Returns the alarms of all nodes, and those that kept silent.
fn of_nodes(observed: ObserveResponse) -> Vec<Finding> {
    let silent = |SilentNode { id, reason }: SilentNode| {
        let text = format!("does not answer the other nodes: {reason}");
        Finding::warn("silent", &[&id], text, "start it, or upgrade its program if that is older")
    };
    let alarms = observed.alarms.into_iter().map(Finding::from);
    alarms.chain(observed.silent.into_iter().map(silent)).collect()
}

/// Calls a node at the address that the cluster has for it. Returns its clock, if it tells it.
async fn visit(connection: &Connection, node: &Node) -> Result<Option<Offset>, Finding> {
    let Node { id, address, .. } = node;
    let trouble = |text: String| {
        let remedy =
            "callers that go straight to the leaders need each node; see kvstore.node.host";
        Finding::warn("unreachable", &[id], text, remedy)
    };
    let endpoint = address.parse::<Endpoint>();
    let endpoint = endpoint.map_err(|why| trouble(format!("has no address for callers: {why}")))?;
    let is_secure = connection.endpoints.iter().any(Endpoint::is_secure);
    let endpoint = if is_secure { endpoint.secured() } else { endpoint };
    let client = connection.client_of([endpoint]);
    let (before, begun) = (SystemClock.now(), SystemClock.steady());
    let status = client.status(StatusRequest {}).await;
    let status = status.map_err(|why| trouble(format!("is not reached from here: {why}")))?;
    if status.node != *id {
        let text = format!("{address} leads to {} from here", status.node);
        let remedy = "have the name resolve to the same machine here and on the nodes";
        return Err(Finding::warn("other_node", &[id], text, remedy));
    }
    let error = SystemClock.steady().saturating_sub(begun).as_secs_f64() / 2.0;
    // An older program does not tell its clock.
    let clock = (status.now_ms > 0).then(|| {
        let ahead = seconds(status.now_ms) - seconds(before.as_millis()) - error;
        Offset { node: id.clone(), ahead, error }
    });
    Ok(clock)
}

#[expect(clippy::cast_precision_loss, reason = "milliseconds of this century are below 2^53")]
fn seconds(millis: u64) -> f64 {
    millis as f64 / 1e3
}

/// Compares the first clock with the last one.
fn compare(clocks: &[Offset]) -> Option<Finding> {
    let least = |clock: &Offset| clock.ahead - clock.error;
    let most = |clock: &Offset| clock.ahead + clock.error;
    let first = clocks.iter().max_by(|one, two| least(one).total_cmp(&least(two)))?;
    let last = clocks.iter().min_by(|one, two| most(one).total_cmp(&most(two)))?;
    let apart = least(first) - most(last);
    (apart > CLOCKS_MAX).then(|| {
        let text = format!("the clock is {apart:.1} s ahead of that of {}", last.node);
        let remedy = "have all machines follow a time server, for example with chrony";
        Finding::warn("clocks_apart", &[&first.node], text, remedy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_that_certainly_differ_are_told() {
        let clock = |node: &str, ahead, error| Offset { node: node.to_owned(), ahead, error };
        let here = clock("this machine", 0.0, 0.0);
        assert_eq!(compare(std::slice::from_ref(&here)), None);
        assert_eq!(compare(&[here.clone(), clock("n1", 1.2, 0.3)]), None, "it may be the network");
        let both = [here.clone(), clock("n1", 0.9, 0.01), clock("n2", -0.9, 0.01)];
        let finding = compare(&both).expect("they differ by more than a second");
        assert_eq!(finding.lines()[0], "warn  n1: the clock is 1.8 s ahead of that of n2");
        let finding = compare(&[here, clock("n1", -60.0, 0.5)]).expect("this one is ahead");
        assert_eq!(finding.nodes, ["this machine"]);
    }

    #[test]
    fn silent_nodes_stand_behind_the_alarms() {
        let silent = SilentNode { id: "n3".to_owned(), reason: "it is off".to_owned() };
        let alarm = crate::proto::admin::Alarm { name: "at_risk".to_owned(), ..Default::default() };
        let observed = ObserveResponse {
            alarms: vec![alarm],
            silent: vec![silent],
            ..ObserveResponse::default()
        };
        let names: Vec<_> = of_nodes(observed).into_iter().map(|finding| finding.name).collect();
        assert_eq!(names, ["at_risk", "silent"]);
    }
}
