//! `activity`: lists the busiest keys and users.

use kvstore_net::proto::v1::{Activity, GetActivityRequest, GetActivityResponse};
use kvstore_tools::error::Result;
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, print_message, size, to_count};
use serde_json::{Value, json};

use super::admin::{InspectArgs, row};
use super::findings::list_nodes;

pub(super) const HELP: &str = "The rates are estimates from samples of the last 10 to 20 seconds, and include rejected writes.
Needs the observer role. A key that you may not read appears as (hidden).";

/// `kvstore activity`.
#[derive(clap::Args)]
pub(super) struct ActivityArgs {
    /// Maximum number of keys and of users to list
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Include only the requests that clients sent to this node
    #[arg(long, value_name = "ID")]
    node: Option<String>,
    #[command(flatten)]
    pub(super) look: InspectArgs,
}

impl ActivityArgs {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request =
            GetActivityRequest { limit: Some(self.limit), node: self.node.unwrap_or_default() };
        let activity = self.look.connection.client().get_activity(request).await?;
        if self.look.form.is_json() {
            return output.json(&to_json(&activity));
        }

        show(output, &activity)?;
        output.finish()?;
        if !activity.silent_nodes.is_empty() {
            let nodes = list_nodes(&activity.silent_nodes);
            print_message(&format!("no response from {nodes}, whose requests are missing"));
        }
        Ok(())
    }
}

/// Prints a table of the keys, and one of the users.
pub(super) fn show(output: &mut Output, activity: &GetActivityResponse) -> Result<()> {
    output.table(&table("KEY", &activity.keys, output.notation))?;
    output.line("")?;
    output.table(&table("USER", &activity.users, Notation::Native))
}

pub(super) fn to_json(activity: &GetActivityResponse) -> Value {
    let describe = |it: &Activity| {
        json!({
            "name": it.name,
            "hidden": it.hidden,
            "readsPerSecond": it.reads_per_second,
            "writesPerSecond": it.writes_per_second,
            "writtenBytesPerSecond": it.written_bytes_per_second,
        })
    };
    json!({
        "keys": activity.keys.iter().map(describe).collect::<Vec<_>>(),
        "users": activity.users.iter().map(describe).collect::<Vec<_>>(),
        "windowSeconds": activity.window_seconds,
        "silentNodes": activity.silent_nodes,
    })
}

fn table(heading: &str, all: &[Activity], notation: Notation) -> Vec<Vec<String>> {
    let mut rows = vec![row(["READS/S", "WRITES/S", "WRITTEN/S", heading])];
    for activity in all {
        let name = match activity.name.as_str() {
            _ if activity.hidden => "(hidden)",
            "" => "(none)",
            name => name,
        };
        rows.push(row([
            &format!("{:.1}", activity.reads_per_second),
            &format!("{:.1}", activity.writes_per_second),
            &size(to_count(activity.written_bytes_per_second)),
            &notation.key(name),
        ]));
    }
    rows
}
