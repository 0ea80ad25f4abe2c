//! `kvstore cluster check`: starts a consistency check, polls its report, and prints it.
//!
//! Each poll is a short call that any node can serve, so a check of a large store is not bound by
//! a deadline, and works through a load balancer.

use std::time::Duration;

use kvstore_net::proto::admin::{
    GetCheckRequest, GroupCheck, ReplicaCheck, StartCheckRequest, StartCheckResponse,
};
use kvstore_net::{Client, Failure};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, count, size, visible};
use serde_json::{Value, json};

use super::admin::{InspectArgs, row};

/// Pause after a poll that returned nothing new.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The result that the report gives for a Raft group that passed the consistency check.
const CONSISTENT: &str = "consistent";

/// Runs the command. Fails unless every group is consistent.
pub(super) async fn run(shard: Option<u32>, look: &InspectArgs, output: &mut Output) -> Result<()> {
    let client = look.connection.client();
    let started = client.start_check(StartCheckRequest { shard }).await?;
    let mut groups = Vec::new();
    // If polling fails, still print the results so far.
    let polled = poll(&client, started, &mut groups).await;
    let failure = failure(&groups);
    if look.form.is_json() {
        output.json(&json!({
            "consistent": polled.is_ok() && failure.is_none(),
            "complete": polled.is_ok(),
            "groups": groups.iter().map(group_object).collect::<Vec<_>>(),
        }))?;
    } else if !groups.is_empty() {
        print_table(&groups, output)?;
        if polled.is_ok() && failure.is_none() {
            output.line("all replicas are consistent")?;
        }
    }
    output.finish()?;
    polled?;
    failure.map_or(Ok(()), |message| Err(Error::Failed(message)))
}

async fn poll(
    client: &Client,
    StartCheckResponse { node, id }: StartCheckResponse,
    groups: &mut Vec<GroupCheck>,
) -> Result<(), Failure> {
    loop {
        let offset = u32::try_from(groups.len()).unwrap_or(u32::MAX);
        let page = client.get_check(GetCheckRequest { node: node.clone(), id, offset }).await?;
        let is_empty = page.groups.is_empty();
        groups.extend(page.groups);
        if page.done {
            return Ok(());
        }
        if is_empty {
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

/// Summarizes the groups that did not pass; `None` if all did.
fn failure(groups: &[GroupCheck]) -> Option<String> {
    let mut results: Vec<&str> = groups.iter().map(|group| group.result.as_str()).collect();
    results.retain(|result| *result != CONSISTENT);
    results.sort_unstable();
    let describe =
        |same: &[&str]| format!("{} for {}", same[0], count(same.len() as u64, "group", "groups"));
    let parts: Vec<_> = results.chunk_by(|a, b| a == b).map(describe).collect();
    (!parts.is_empty()).then(|| {
        let parts = parts.join(", ");
        format!("the check did not pass: {parts}; see docs/operations.md, Consistency checks")
    })
}

fn print_table(groups: &[GroupCheck], output: &mut Output) -> Result<()> {
    let mut rows = vec![row(["SHARD", "RESULT", "INDEX", "REPLICAS", "KEYS", "VERIFIED"])];
    let mut notes = Vec::new();
    for group in groups {
        let name = group.shard.map_or_else(|| "meta".to_owned(), |shard| shard.to_string());
        let replicas = || group.replicas.iter();
        let nodes: Vec<_> = replicas().map(|replica| replica.node.as_str()).collect();
        let keys = replicas().find(|it| it.result == "ok").map(|it| it.keys.to_string());
        let verified = replicas().filter_map(|it| it.verified_bytes).reduce(u64::saturating_add);
        rows.push(row([
            &name,
            &group.result,
            &group.index.to_string(),
            &nodes.join(","),
            keys.as_deref().unwrap_or("-"),
            verified.map(size).as_deref().unwrap_or("-"),
        ]));

        if !group.detail.is_empty() {
            notes.push(format!("shard {name}: {}", group.detail));
        }
        let faulty = replicas().filter(|replica| replica.result != "ok");
        notes.extend(faulty.map(|replica| format!("shard {name} on {}", describe(replica))));
    }

    output.table(&rows)?;
    notes.iter().try_for_each(|note| output.line(&visible(note, false)))
}

fn describe(replica: &ReplicaCheck) -> String {
    let ReplicaCheck { node, result, detail, hash, keys, replacing, .. } = replica;
    let action = if *replacing { "; the cluster is replacing this replica" } else { "" };
    if detail.is_empty() {
        format!("{node}: {result}: hash {hash}, {}{action}", count(*keys, "key", "keys"))
    } else {
        format!("{node}: {result}: {detail}{action}")
    }
}

fn group_object(group: &GroupCheck) -> Value {
    let replica = |replica: &ReplicaCheck| {
        json!({
            "node": replica.node,
            "result": replica.result,
            "detail": replica.detail,
            "hash": replica.hash,
            "keys": replica.keys,
            "verifiedBytes": replica.verified_bytes,
            "replacing": replica.replacing,
        })
    };
    json!({
        "shard": group.shard,
        "result": group.result,
        "index": group.index,
        "detail": group.detail,
        "replicas": group.replicas.iter().map(replica).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_result_other_than_consistent_fails() {
        let failure_of = |results: &[&str]| {
            let group =
                |result: &&str| GroupCheck { result: (*result).into(), ..GroupCheck::default() };
            failure(&results.iter().map(group).collect::<Vec<_>>())
        };
        assert_eq!(failure_of(&[CONSISTENT, CONSISTENT]), None);
        let message = failure_of(&["inconclusive", CONSISTENT, "diverged", "inconclusive"]);
        let message = message.expect("three groups did not pass");
        assert!(message.contains("diverged for 1 group, inconclusive for 2 groups"), "{message}");
        assert!(failure_of(&["a result of a later release"]).is_some());
    }
}
