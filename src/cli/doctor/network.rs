//! Combines the nodes' views of their links, to distinguish a broken link from a node that is down.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_net::proto::admin::{NodeHealth, PeerLink, SilentNode};
use kvstore_tools::output::time;

use crate::findings::Finding;

const UP: &str = "up";
const DOWN: &str = "down";

/// The bad states of a link, with the worst last.
const BAD_STATES: [&str; 3] = ["slow", "flapping", DOWN];

/// The name of the nodes' alarm, and of the findings that replace it.
const BAD_LINK: &str = "bad_link";

/// The alarm that explains a link that is down although the network works.
const SECRET_MISMATCH: &str = "secret_mismatch";

/// The alarms whose remedies are destructive if a node only appears to be lost.
const QUORUM_ALARMS: [&str; 2] = ["no_leader", "at_risk"];

/// What is known about the network between the nodes.
#[derive(Default)]
pub(super) struct Network {
    /// The links of each node that has responded, either to this machine or to the contacted node.
    reports: BTreeMap<String, Vec<PeerLink>>,
}

impl Network {
    /// Adds the reports that the contacted node has collected.
    pub(super) fn add_reports(&mut self, nodes: &[NodeHealth]) {
        let reporters = nodes.iter().filter(|node| !node.links.is_empty());
        self.reports.extend(reporters.map(|node| (node.id.clone(), node.links.clone())));
    }

    /// Adds the response of the node `id` to this machine. A node of an older release reports no
    /// links, but does report which members it reaches.
    pub(super) fn add_view(&mut self, id: &str, view: &[NodeHealth]) {
        let infer = |peer: &NodeHealth| {
            let mut link = PeerLink::default();
            link.peer.clone_from(&peer.id);
            link.state = String::from(if peer.reachable { UP } else { DOWN });
            link
        };

        // The view is empty if the process is not a working member, for example after a wipe.
        let Some(own) = view.iter().find(|node| node.id == id) else { return };
        let links = if own.links.is_empty() {
            view.iter().filter(|node| node.id != id).map(infer).collect()
        } else {
            own.links.clone()
        };
        self.reports.insert(id.to_owned(), links);
    }

    /// Returns the nodes that have responded, or that another node reaches.
    fn running(&self) -> BTreeSet<&str> {
        let working = self.reports.values().flatten().filter(|link| link.state != DOWN);
        working.map(|link| &link.peer).chain(self.reports.keys()).map(String::as_str).collect()
    }

    /// Returns each bad link between running nodes, with the worse of the reports of its two ends.
    fn bad_links(&self) -> BTreeMap<[&str; 2], &PeerLink> {
        let running = self.running();
        let rank = |link: &PeerLink| BAD_STATES.iter().position(|state| *state == link.state);

        let mut bad = BTreeMap::new();
        for (from, links) in &self.reports {
            for link in links.iter().filter(|it| it.state != UP && running.contains(&*it.peer)) {
                let mut ends = [from.as_str(), link.peer.as_str()];
                ends.sort_unstable();
                let worst = bad.entry(ends).or_insert(link);
                if rank(link) > rank(worst) {
                    *worst = link;
                }
            }
        }
        bad
    }

    /// Returns `alarms`, followed by findings for bad links and for the `silent` nodes that no bad
    /// link explains.
    pub(super) fn diagnose(&self, mut alarms: Vec<Finding>, silent: &[SilentNode]) -> Vec<Finding> {
        let running = self.running();
        let bad = self.bad_links();
        let is_on_bad_link = |id: &str| bad.keys().any(|ends| ends.contains(&id));
        alarms.retain(|it| it.name != BAD_LINK || !it.nodes.iter().all(|id| is_on_bad_link(id)));

        let has_broken_link = bad.values().any(|link| link.state == DOWN);
        if has_broken_link || silent.iter().all(|node| running.contains(&*node.id)) {
            let remedy = if bad.is_empty() {
                "no node is down; check the disks, logs and links of the nodes"
            } else {
                "repair the links below first, because the nodes at both ends are running"
            };
            for alarm in alarms.iter_mut().filter(|it| QUORUM_ALARMS.contains(&&*it.name)) {
                remedy.clone_into(&mut alarm.remedy);
            }
        }

        let mismatches = alarms.iter().filter(|alarm| alarm.name == SECRET_MISMATCH);
        let mismatched: BTreeSet<_> = mismatches.flat_map(|alarm| alarm.nodes.clone()).collect();
        let links = bad.iter().map(|(ends, link)| link_finding(*ends, link, &mismatched));
        let unexplained = silent.iter().filter(|node| !is_on_bad_link(&node.id));
        let nodes = unexplained.map(|node| silent_finding(node, running.contains(&*node.id)));
        alarms.into_iter().chain(links).chain(nodes).collect()
    }
}

/// Describes a bad link. `mismatched` has the nodes that report a peer with another secret.
fn link_finding(ends: [&str; 2], link: &PeerLink, mismatched: &BTreeSet<String>) -> Finding {
    let [first, second] = ends;
    let detail = match link.round_trip_seconds {
        _ if link.state == DOWN => ", although both nodes are running".to_owned(),
        Some(seconds) => format!(", with round trips of {}", time(seconds)),
        None => String::new(),
    };
    let text = format!("the link between {first} and {second} is {}{detail}", link.state);

    let remedy = if link.state == DOWN && ends.iter().any(|end| mismatched.contains(*end)) {
        "first correct the cluster secrets, which differ as reported above"
    } else {
        "check the firewalls, routes and bandwidth between the nodes; kvstore node links shows all links"
    };
    Finding::warn(BAD_LINK, &ends, text, remedy)
}

fn silent_finding(SilentNode { id, reason }: &SilentNode, is_running: bool) -> Finding {
    if is_running {
        let text = format!("is reachable, but did not respond to the contacted node: {reason}");
        let remedy = "check the node's load and links";
        return Finding::warn("silent", &[id], text, remedy);
    }

    let text = format!("does not respond to the other nodes: {reason}");
    let remedy = "start the node";
    Finding::warn("silent", &[id], text, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a network with these reports, each a node, a peer and a state.
    fn network(reports: &[(&str, &str, &str)]) -> Network {
        let mut network = Network::default();
        for &(from, peer, state) in reports {
            let link =
                PeerLink { peer: peer.into(), state: state.into(), round_trip_seconds: Some(0.3) };
            network.reports.entry(from.into()).or_default().push(link);
        }
        network
    }

    /// Returns the output while n1 lacks a leader, and gets no response from n2.
    fn report_without_n2(network: &Network) -> String {
        let alarm = Finding::warn("no_leader", &["n1"], String::new(), "cluster recover");
        let silent = SilentNode { id: "n2".into(), reason: "timeout".into() };
        let findings = network.diagnose(vec![alarm], &[silent]);
        findings.iter().flat_map(Finding::lines).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn node_that_others_reach_is_not_down() {
        let report = report_without_n2(&network(&[("n1", "n2", DOWN), ("n3", "n2", UP)]));
        assert!(report.contains("the link between n1 and n2 is down"), "{report}");
        assert!(!report.contains("recover") && !report.contains("respond"), "{report}");
    }

    #[test]
    fn node_that_nobody_reaches_has_no_bad_links() {
        let mut network = network(&[("n1", "n2", DOWN), ("n3", "n2", DOWN)]);
        network.add_view("n2", &[]);

        let report = report_without_n2(&network);
        assert!(report.contains("recover") && report.contains("n2: does not respond"), "{report}");
        assert!(!report.contains("link"), "{report}");
    }

    #[test]
    fn links_of_an_older_release_are_inferred_from_reachability() {
        let view = ["n1", "n2"].map(|id| NodeHealth { id: id.into(), ..Default::default() });
        let mut network = Network::default();
        network.add_view("n1", &view);
        network.add_view("n2", &view);

        assert!(report_without_n2(&network).contains("the link between n1 and n2 is down"));
    }

    #[test]
    fn link_is_reported_once_with_its_worse_state() {
        let network = network(&[("n1", "n2", "slow"), ("n2", "n1", "flapping"), ("n3", "n1", UP)]);
        let alarm = Finding::warn(BAD_LINK, &["n1"], String::new(), "");

        let findings = network.diagnose(vec![alarm], &[]);
        let texts: Vec<_> = findings.iter().map(|finding| &finding.text).collect();
        assert_eq!(texts, ["the link between n1 and n2 is flapping, with round trips of 300ms"]);
    }
}
