//! The online consistency check, under load and faults. It must never report a healthy replica as
//! inconsistent.

use kvstore_db::node::check::Verdict;
use tokio::time::Instant;

use super::super::Check;
use super::super::client::{Client, TIMEOUT};
use super::{Profile, Step, Workload};

pub(super) struct ConsistencyChecks;

impl Workload for ConsistencyChecks {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 5_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move { check(client).await.map(drop) })
    }

    /// Without faults, the check must find every group consistent.
    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let deadline = Instant::now() + TIMEOUT;
            while !check(client).await? {
                if Instant::now() > deadline {
                    return Err("consistency checks stay inconclusive".to_owned());
                }
                client.world.sleep_ms(100..200).await;
            }
            Ok(())
        })
    }
}

/// Checks all groups. Returns true if the check was conclusive for all of them.
async fn check(client: &Client<'_>) -> Check<bool> {
    let Ok(reports) = client.call(async |at, _| at.node.checker.check_consistency().await).await
    else {
        return Ok(false);
    };
    let mut is_conclusive = true;
    for report in reports {
        match report.verdict {
            Verdict::Consistent => client.world.count("consistency check"),
            Verdict::Inconclusive => is_conclusive = false,
            _ => return Err(format!("the consistency check reports {report:?}")),
        }
    }
    Ok(is_conclusive)
}
