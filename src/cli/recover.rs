//! `cluster recover`: offline disaster recovery for a cluster that has permanently lost its quorum.

use std::path::PathBuf;

use kvstore_backup::SavedSettings;
use kvstore_core::cluster::{ClusterState, NodeLifecycle, NodeName, Release, list};
use kvstore_server::{self as server, RecoveryReport, SurvivingCluster};
use kvstore_tools::args::{ConfigArgs, OutputArgs};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, count};
use serde_json::json;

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
        let settings = self.config.load_offline()?;
        let RecoveryReport { surviving: left, old_state: old, abandons_split, warnings } =
            server::recover_cluster(&self.directories, &settings, self.accept_loss)?;
        let kept = kept_settings(&old);
        let not_kept = lost_settings(&old, abandons_split);

        let data = settings.config.storage.data_dir.display();
        if self.form.is_json() {
            output.json(&json!({
                "recovered": self.accept_loss,
                "nodes": left.nodes.iter().map(|node| &node.0).collect::<Vec<_>>(),
                "members": left.members.iter().map(|node| &node.0).collect::<Vec<_>>(),
                "shards": left.shards,
                "lostShards": left.lost,
                "damaged": left.damaged,
                "uncertainEntries": left.uncertain,
                "warnings": warnings,
                "kept": kept,
                "notKept": not_kept,
            }))?;
        } else {
            for line in describe_recovery(&left) {
                output.line(&line)?;
            }
            for warning in warnings {
                output.line(&format!("warning: {warning}"))?;
            }
            for setting in kept {
                output.line(&format!("kept: {setting}"))?;
            }
            for setting in not_kept {
                output.line(&format!("not kept: {setting}"))?;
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

/// Describes the settings of the `old` cluster with which the new cluster starts.
fn kept_settings(old: &ClusterState) -> Vec<String> {
    let options = SavedSettings::from(old).options().join(" ");
    let mut lines = vec![format!("the cluster settings ({options})")];

    if let Some(plan) = &old.backups {
        lines.push(format!(
            "a backup every {}, with its retention rules; start every node with kvstore.backup.url and the other backup settings",
            age(plan.every_seconds.into())
        ));
    }
    if let Some(continuous) = old.continuous_backup() {
        let interval = age(continuous.interval_seconds.into());
        let retention = age(continuous.retention_seconds.into());
        lines.push(format!("a restore point every {interval}, retained for {retention}"));
    }

    let postponed = old.split_postponement().seconds;
    if postponed > 0 {
        lines.push(format!("the postponement of the automatic split by {}", age(postponed.into())));
    }
    lines
}

/// Describes what the new cluster does not inherit from the `old` one, and how to set it again.
fn lost_settings(old: &ClusterState, abandons_split: bool) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, node) in &old.members {
        let is_draining = node.life == NodeLifecycle::Draining;
        for (is_set, command) in [(old.is_cordoned(name), "cordon"), (is_draining, "drain")] {
            if is_set {
                lines.push(format!(
                    "the {command} of node {name}; once the nodes have joined, run `kvstore node {command} {name}`"
                ));
            }
        }
        if node.life == NodeLifecycle::Leaving {
            lines.push(format!("the removal of node {name}; run `kvstore node remove {name}` if it is in the new cluster"));
        }
    }
    for (new, replaced) in &old.replacements {
        lines.push(format!("the pending replacement of node {replaced}; join node {new} instead"));
    }

    if abandons_split {
        lines.push("the running split; once the nodes have joined, run `kvstore cluster split` with the same options".to_owned());
    }
    if old.split_cancellation().is_some() {
        lines.push("the cancellation of the split; to prevent an automatic split, start the nodes with `--set kvstore.hash-ring.split=manual`".to_owned());
    }

    let version = old.version;
    if old.has_version() && version < Release::this(None).newest {
        lines.push(format!(
            "cluster version {version}; to prevent an upgrade, start the first node with `--set kvstore.cluster.version-max={version}`"
        ));
    }

    if old.backups.is_some() {
        lines.push("the pruning of the old cluster's backups; when you no longer need them, run `kvstore backup prune TARGET --cluster OLD_ID --keep-last 1 --keep-points 0` (`kvstore backup list TARGET` shows the id)".to_owned());
    }
    lines.push("the event list and the results of consistency checks".to_owned());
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
