//! `node cordon`, which warns if stopping the cordoned node would end a quorum.

use std::collections::BTreeSet;

use serde_json::json;

use super::admin::{InspectArgs, request_health};
use super::doctor::LAG_UNCHECKED;
use super::error::Result;
use super::output::{Output, print_message};
use crate::net::{Client, Failure};
use crate::proto::admin::{
    CordonNodeRequest, GetClusterHealthRequest, ListNodesRequest, ListShardsRequest, NodeHealth,
    Shard,
};

pub(super) async fn run(id: &str, look: &InspectArgs, output: &mut Output) -> Result<()> {
    let client = look.connection.client();
    let mut request = CordonNodeRequest::default();
    id.clone_into(&mut request.id);
    client.cordon_node(request).await?;

    // The cordon is committed, so a failed check must not fail the command.
    let QuorumCheck { warning, lag_checked } =
        check_quorums(&client, id).await.unwrap_or_else(|failure| {
            let warning = format!("cannot check whether {id} is safe to stop: {failure}");
            QuorumCheck { warning: Some(warning), lag_checked: false }
        });

    let text = format!("{id} is cordoned; its leaders are moving to other nodes");
    let json =
        json!({ "node": id, "cordoned": true, "warning": warning, "lagChecked": lag_checked });
    look.form.done(output, &text, &json)?;
    output.finish()?;
    if let Some(warning) = warning {
        print_message(&format!("warning: {warning}"));
    } else if !lag_checked {
        print_message(LAG_UNCHECKED);
    }
    Ok(())
}

struct QuorumCheck {
    warning: Option<String>,
    lag_checked: bool,
}

async fn check_quorums(client: &Client, id: &str) -> Result<QuorumCheck, Failure> {
    let nodes = client.list_nodes(ListNodesRequest {}).await?.nodes;
    let shards = client.list_shards(ListShardsRequest {}).await?.shards;

    let mut request = GetClusterHealthRequest::default();
    request.check_lag = true;
    let health = request_health(client, request).await?;

    let meta_voters: Vec<_> =
        nodes.into_iter().filter(|node| node.meta_voter).map(|node| node.id).collect();
    let warning = quorum_warning(id, &meta_voters, &shards, &health.nodes);
    Ok(QuorumCheck { warning, lag_checked: health.lag_checked })
}

/// Describes the groups that have no quorum without the node `id`. Other cordoned nodes count as
/// stopped, because an operator may stop them at any time. So do lagging voters, which cannot
/// acknowledge a write until they have caught up.
fn quorum_warning(
    id: &str,
    meta_voters: &[String],
    shards: &[Shard],
    health: &[NodeHealth],
) -> Option<String> {
    let mut causes = BTreeSet::new();
    let mut loses_quorum = |voters: &[String], lags: &dyn Fn(&NodeHealth) -> bool| {
        let others = health.iter().filter(|node| node.id != id && voters.contains(&node.id));
        let absent = others.filter(|node| node.cordoned || !node.reachable || lags(node));
        let is_lost = voters.iter().any(|voter| voter == id)
            && 2 * (absent.clone().count() + 1) >= voters.len();
        if is_lost {
            causes.extend(absent.map(|node| {
                let state = match (node.reachable, node.cordoned) {
                    (false, _) => "down",
                    (true, true) => "cordoned and may be stopped too",
                    (true, false) => "catching up",
                };
                format!("{} is {state}", node.id)
            }));
        }
        is_lost
    };

    let mut groups = Vec::new();
    if loses_quorum(meta_voters, &|node| node.meta_lagging) {
        groups.push("the meta group".to_owned());
    }
    let affected = shards
        .iter()
        .filter(|shard| {
            loses_quorum(&shard.voters, &|node| node.lagging_shards.contains(&shard.id))
        })
        .count();
    if affected > 0 {
        groups.push(format!("{affected} of {} shards", shards.len()));
    }
    if groups.is_empty() {
        return None;
    }

    let advice = if causes.is_empty() {
        "a group needs three voters to tolerate a failure; add nodes or replicas first".to_owned()
    } else {
        let causes: Vec<_> = causes.into_iter().collect();
        format!(
            "{}; keep {id} running until the other voters are back in service",
            causes.join(", ")
        )
    };
    Some(format!(
        "stopping {id} would leave {} without a quorum, because {advice}",
        groups.join(" and ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warning for node `a`, or an empty text. Each letter is a node.
    fn warning(meta_voters: &str, shards: &[&str], down: &str, cordoned: &str) -> String {
        let ids = |nodes: &str| nodes.chars().map(String::from).collect::<Vec<_>>();
        let shards: Vec<_> =
            shards.iter().map(|voters| Shard { voters: ids(voters), ..Shard::default() }).collect();

        let health = ["a", "b", "c", "d", "e"].map(|id| {
            let mut node = NodeHealth::default();
            node.id = id.into();
            node.reachable = !down.contains(id);
            node.cordoned = id == "a" || cordoned.contains(id);
            node
        });
        quorum_warning("a", &ids(meta_voters), &shards, &health).unwrap_or_default()
    }

    #[test]
    fn no_warning_if_every_group_of_the_node_keeps_its_quorum() {
        assert_eq!(warning("abc", &["abc"], "", ""), "");
        assert_eq!(warning("abcde", &["abcde"], "b", "b"), "");
        assert_eq!(warning("abc", &["abc", "cde"], "d", "e"), "");
    }

    #[test]
    fn warning_names_the_groups_and_the_cause() {
        for (text, groups, cause) in [
            (warning("abc", &["abc"], "b", ""), "the meta group and 1 of 1 shards", "b is down;"),
            (warning("abcde", &["abc", "ade"], "", "b"), "1 of 2 shards", "b is cordoned"),
            (warning("abcde", &["abc"], "d", "e"), "the meta group", "d is down, e is cordoned"),
            (warning("abc", &["ab"], "", ""), "1 of 1 shards", "a group needs three voters"),
        ] {
            let expected = format!("leave {groups} without a quorum, because {cause}");
            assert!(text.contains(&expected), "{text}");
        }
    }
}
