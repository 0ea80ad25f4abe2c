//! Finds the zones whose loss would leave the meta group or a shard without a quorum, and the
//! shards that cannot have a leader in the first leader zone.

use std::collections::BTreeMap;

use kvstore_net::proto::admin::{Node, Shard};

use crate::findings::Finding;

const REMEDY: &str = "spread the nodes evenly over at least three zones (kvstore.node.zone), with a replication factor of at least 3; the voters then move automatically";

/// Returns a finding for each zone that holds at least half of a group's voters. A cluster that is
/// entirely in one zone gets no finding, because it is not meant to survive the loss of that zone.
pub(super) fn check(nodes: &[Node], shards: &[Shard]) -> Vec<Finding> {
    let mut zones: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| !node.zone.is_empty()) {
        zones.entry(&node.zone).or_default().push(&node.id);
    }
    let meta_voters: Vec<String> =
        nodes.iter().filter(|node| node.meta_voter).map(|node| node.id.clone()).collect();

    let mut findings = Vec::new();
    for (zone, members) in zones.iter().filter(|(_, members)| members.len() < nodes.len()) {
        let needs_zone = |voters: &[String]| {
            let inside = voters.iter().filter(|voter| members.contains(&voter.as_str())).count();
            inside > 0 && 2 * inside >= voters.len()
        };
        let affected = shards.iter().filter(|shard| needs_zone(&shard.voters)).count();

        let mut groups = Vec::new();
        if needs_zone(&meta_voters) {
            groups.push("the meta group".to_owned());
        }
        if affected > 0 {
            groups.push(format!("{affected} of {} shards", shards.len()));
        }

        if !groups.is_empty() {
            let groups = groups.join(" and ");
            let text = format!("if zone {zone} fails, {groups} will have no majority of voters");
            findings.push(Finding::warn("zone_majority", members, text, REMEDY));
        }
    }
    findings
}

/// Returns a finding if some shards have no voter in the first of the `leader_zones`.
pub(super) fn check_leader_zone(
    leader_zones: &[String],
    nodes: &[Node],
    shards: &[Shard],
) -> Option<Finding> {
    let zone = leader_zones.first()?;
    let is_inside = |voter: &String| nodes.iter().any(|it| it.id == *voter && it.zone == *zone);
    let affected = shards.iter().filter(|shard| !shard.voters.iter().any(is_inside)).count();

    let text = format!(
        "{affected} of {} shards have no voter in the first leader zone, {zone}, so they are led from other zones",
        shards.len()
    );
    let remedy = "add a node in that zone, raise the replication factor, or change the order with kvstore cluster settings --leader-zones";
    (affected > 0).then(|| Finding::warn("leader_zone", &[], text, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a cluster of the nodes n0, n1 and so on, of which the first three are meta voters.
    fn warnings(zones: &[&str], shard_voters: &[&str]) -> Vec<String> {
        let nodes = zones.iter().enumerate().map(|(index, zone)| Node {
            id: format!("n{index}"),
            zone: (*zone).to_owned(),
            meta_voter: index < 3,
            ..Node::default()
        });
        let voters = shard_voters.iter().map(|node| (*node).to_owned()).collect();
        let findings = check(&nodes.collect::<Vec<_>>(), &[Shard { voters, ..Shard::default() }]);
        findings.into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn shard_without_a_voter_in_the_first_leader_zone_is_reported() {
        let nodes = [("n1", "a"), ("n2", "b")].map(|(id, zone)| Node {
            id: id.to_owned(),
            zone: zone.to_owned(),
            ..Node::default()
        });
        let shards = [Shard { voters: vec!["n1".to_owned()], ..Shard::default() }];
        let check = |zones: &[&str]| {
            let zones: Vec<_> = zones.iter().map(ToString::to_string).collect();
            check_leader_zone(&zones, &nodes, &shards).map(|finding| finding.text)
        };

        assert_eq!([check(&[]), check(&["a", "b"])], [None, None]);
        assert!(check(&["b", "a"]).expect("a finding").starts_with("1 of 1 shards have no voter"));
    }

    #[test]
    fn zone_that_a_quorum_needs_is_reported() {
        assert_eq!(
            warnings(&["a", "a", "b", "c"], &["n0", "n2", "n3"]),
            ["if zone a fails, the meta group will have no majority of voters"]
        );
        assert_eq!(
            warnings(&["a", "b", "c", "c"], &["n0", "n1", "n2", "n3"]),
            ["if zone c fails, 1 of 1 shards will have no majority of voters"]
        );
        for zones in [["a", "b", "c"], ["a", "a", "a"], ["", "", ""], ["a", "", ""]] {
            assert!(warnings(&zones, &["n0", "n1", "n2"]).is_empty(), "{zones:?}");
        }
    }
}
