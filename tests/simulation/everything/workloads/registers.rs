//! Get, Put and Delete on a few shared keys, with and without version conditions and retries.
//!
//! The operation history must be linearizable. In particular, key versions must increase, and a
//! write that failed as "not applied" must never be visible.

use kvstore_core::error::{Kind, Result};
use kvstore_net::proto::v1::{DeleteRequest, PutRequest};
use linz::{Action, Answer, Outcome, STATES_MAX, Value, Verdict, Version, check};

use super::super::client::{Client, is_unknown};
use super::super::world::{Entry, Snapshot};
use super::requests::{keys, put};
use super::{Profile, Step, Workload};

pub(super) struct Registers;

fn registers() -> Vec<String> {
    keys("register/", 3)
}

impl Workload for Registers {
    fn profile(&self) -> Profile {
        Profile { clients: 3, think_ms: 800, required: &["get", "put", "delete", "mismatch"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let key = world.pick(&registers());
            // The highest version that was read is often stale, so some conditions fail.
            let version = if world.one_in(4) { 0 } else { world.highest_version(&key) };
            let if_version = world.one_in(2).then_some(Version(version));
            let action = match world.random(0..8) {
                0..3 => Action::Get,
                3..7 => Action::Put { value: Value(world.unique()), if_version },
                _ => Action::Delete { if_version },
            };
            // Ignore the result, because `perform` records it in the history, which is checked
            // later.
            let _ = perform(client, &key, action).await;
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            for key in registers() {
                client.until_ok(&key, async || perform(client, &key, Action::Get).await).await?;
            }
            match check(&client.world.record.history, STATES_MAX) {
                Verdict::Linearizable => Ok(()),
                Verdict::Violation(violation) => Err(violation.to_string()),
                Verdict::Inconclusive(inconclusive) => Err(inconclusive.to_string()),
            }
        })
    }

    /// Checks that the restored cluster assigns higher key versions than the original cluster did,
    /// even for writes that the original cluster accepted after the backup.
    fn check_restored<'a>(&'a self, client: &'a Client<'_>, _: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            for key in registers() {
                let (highest, request_id) = (world.highest_version(&key), Some(world.request_id()));
                let request = PutRequest { request_id, ..put(&key, world.unique()) };
                let version = client.send_until_ok(request).await?.version;
                if version <= highest {
                    return Err(format!("{key} got version {version} after it had {highest}"));
                }
                client.until_ok(&key, async || client.get(&key).await).await?;
            }
            Ok(())
        })
    }
}

/// Runs an operation and records it in the history. All retries count as one operation, so a retry
/// that is applied twice is a violation.
async fn perform(client: &Client<'_>, key: &str, action: Action) -> Result<()> {
    let (world, history) = (client.world, &client.world.record.history);
    let call = history.call(client.number, key, action, world.now().ms).expect("there is room");
    let request_id = world.one_in(2).then(|| world.request_id());
    let attempts = if request_id.is_some() { 4 } else { 1 };
    let if_version = action.if_version().map(|version| version.0);
    let (event, answer) = match action {
        Action::Get => {
            let found = |entry: Entry| {
                Answer::Found(Value(entry.number().unsigned_abs()), Version(entry.version))
            };
            ("get", client.get(key).await.map(|entry| entry.map_or(Answer::Missing, found)))
        }
        Action::Put { value, .. } => {
            let request = PutRequest { if_version, request_id, ..put(key, value.0) };
            let response = client.send_with_retries(request, attempts).await;
            ("put", response.map(|response| Answer::Stored(Version(response.version))))
        }
        Action::Delete { .. } => {
            let request =
                DeleteRequest { key: key.to_owned(), if_version, request_id, comment: None };
            let response = client.send_with_retries(request, attempts).await;
            ("delete", response.map(|response| Answer::Deleted(response.deleted)))
        }
    };
    let outcome = match &answer {
        Ok(answer) => {
            world.count(event);
            Outcome::Ok(*answer)
        }
        Err(error) if error.kind() == Kind::Mismatch => {
            world.count("mismatch");
            Outcome::Ok(Answer::Mismatch)
        }
        Err(error) if is_unknown(error) && action != Action::Get => Outcome::Unknown,
        Err(_) => Outcome::Failed,
    };
    history.returns(call, outcome, world.now().ms);
    answer.map(drop)
}
