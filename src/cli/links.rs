//! `node links`: lists the state and round-trip time of the link between each pair of nodes.

use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, print_message, time};
use serde_json::json;

use super::admin::{InspectArgs, cluster_health_with_links, row};

pub(super) async fn list(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let nodes = cluster_health_with_links(&look.connection.client()).await?.nodes;
    let links = nodes.iter().flat_map(|node| node.links.iter().map(|link| (&node.id, link)));
    let unreported = nodes.iter().filter(|node| node.links.is_empty() && nodes.len() > 1);
    let unreported: Vec<_> = unreported.map(|node| node.id.as_str()).collect();

    if look.form.is_json() {
        let links = links.map(|(from, link)| {
            json!({
                "from": from,
                "to": link.peer,
                "state": link.state,
                "roundTripSeconds": link.round_trip_seconds,
            })
        });
        let links: Vec<_> = links.collect();
        return output.json(&json!({ "links": links, "unreported": unreported }));
    }

    let mut rows = vec![row(["FROM", "TO", "STATE", "RTT"])];
    for (from, link) in links {
        let round_trip = link.round_trip_seconds.map_or_else(|| "-".to_owned(), time);
        rows.push(row([from, &link.peer, &link.state, &round_trip]));
    }
    output.table(&rows)?;
    output.finish()?;

    // The notice goes to standard error, because scripts parse the table.
    if !unreported.is_empty() {
        print_message(&format!(
            "no report from {}: unreachable from the contacted node, or the cluster version is below 5",
            unreported.join(", ")
        ));
    }
    Ok(())
}
