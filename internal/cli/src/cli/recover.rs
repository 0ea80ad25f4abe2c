//! `cluster recover`: offline disaster recovery for a cluster that has permanently lost its quorum.

use std::path::PathBuf;

use serde_json::json;

use super::args::{ConfigArgs, OutputArgs};
use super::error::{Error, Result};
use super::output::{Output, count};
use crate::cluster::{NodeName, list};
use crate::server::{self, SurvivingCluster};

pub(super) const HELP: &str =
    "Runs offline: all nodes must be stopped. The listed directories are not modified. Each shard is copied
from its most up-to-date replica into the empty data directory of this configuration (--data-dir).
Start the first listed node with that directory, then join the other nodes with empty directories.
Without --accept-loss, the command only reports what survives and what would be lost.";

/// `kvstore cluster recover`.
#[derive(clap::Args)]
pub(super) struct Recover {
    /// Data directories of all surviving nodes, or copies of them
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// Perform the recovery, accepting any data loss
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    form: OutputArgs,
}

impl Recover {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        let settings = self.config.load()?;
        let left = server::recover_cluster(&self.directories, &settings, self.accept_loss)?;
        let data = settings.base.storage.data_dir.display();
        if self.form.is_json() {
            output.json(&json!({
                "recovered": self.accept_loss,
                "nodes": left.nodes.iter().map(|node| &node.0).collect::<Vec<_>>(),
                "members": left.members.iter().map(|node| &node.0).collect::<Vec<_>>(),
                "shards": left.shards,
                "lostShards": left.lost,
                "damaged": left.damaged,
                "uncertainEntries": left.uncertain,
            }))?;
        } else {
            for line in describe_recovery(&left) {
                output.line(&line)?;
            }
        }

        if !self.accept_loss {
            return Err(Error::Failed(format!(
                "FAILED_PRECONDITION: nothing was changed; if the other nodes are lost for good, run this again with --accept-loss to recover into directory {data}"
            )));
        }
        if self.form.is_json() {
            return Ok(());
        }
        output.line(&format!(
            "recovered into {data}: start node {} with this directory and without kvstore.cluster.members, then join the other nodes with empty data directories",
            left.nodes[0]
        ))
    }
}

/// Returns the lines that describe the surviving data and what a recovery would lose.
fn describe_recovery(left: &SurvivingCluster) -> Vec<String> {
    let gone: Vec<&NodeName> =
        left.members.iter().filter(|member| !left.nodes.contains(member)).collect();
    let of = |shards: usize| count(shards as u64, "shard", "shards");
    let mut lines = vec![if gone.is_empty() {
        format!(
            "all members have survived ({}): start them with their directories instead",
            list(&left.nodes)
        )
    } else {
        format!("{} left; {} lost", is_or_are(&left.nodes), is_or_are(gone))
    }];

    lines.push(if left.lost.is_empty() {
        format!("{} of {} can be recovered", left.shards, of(left.shards))
    } else {
        let lost: Vec<_> = left.lost.iter().map(ToString::to_string).collect();
        format!(
            "{} of {} can be recovered; shards lost with all their keys: {}",
            left.shards - left.lost.len(),
            of(left.shards),
            lost.join(", ")
        )
    });

    lines.extend(left.damaged.iter().map(|damage| format!("skipped a corrupt replica: {damage}")));
    lines.push("writes that were stored only on the lost nodes cannot be recovered".to_owned());
    if left.uncertain > 0 {
        lines.push(format!(
            "{} at the end of the logs may hold writes that were never acknowledged; recovery keeps these writes",
            count(left.uncertain, "entry", "entries")
        ));
    }
    lines
}

fn is_or_are<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    let nodes: Vec<_> = nodes.into_iter().collect();
    let is = if nodes.len() == 1 { "is" } else { "are" };
    format!("{} {is}", list(nodes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_reports_what_would_be_lost() {
        let names = |names: &[&str]| names.iter().copied().map(NodeName::from).collect::<Vec<_>>();
        let left = SurvivingCluster {
            nodes: names(&["n1"]),
            members: names(&["n1", "n2", "n3"]),
            shards: 1,
            lost: Vec::new(),
            damaged: Vec::new(),
            uncertain: 2,
        };
        let lines = describe_recovery(&left);
        assert_eq!(lines[0], "n1 is left; n2 and n3 are lost");
        assert_eq!(lines[1], "1 of 1 shard can be recovered");
        assert!(lines[3].starts_with("2 entries at the end of the logs"), "{lines:?}");
        let left = SurvivingCluster { shards: 16, lost: vec![3, 7], uncertain: 0, ..left };
        let expected = "14 of 16 shards can be recovered; shards lost with all their keys: 3, 7";
        assert_eq!(
            (describe_recovery(&left)[1].as_str(), describe_recovery(&left).len()),
            (expected, 3)
        );
        let all = SurvivingCluster { nodes: left.members.clone(), ..left };
        assert!(describe_recovery(&all)[0].contains("start them with their directories instead"));
    }
}
