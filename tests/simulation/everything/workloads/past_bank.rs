//! Transfers money between accounts that have a history. The balances must sum to zero at every
//! recorded time, and in every read of a past time.
//!
//! The accounts form **ledgers** with few transfers each, so that no version is trimmed.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::error::{Error, Kind, Reason};
use kvstore_net::proto::v1::{EnableHistoryRequest, KeyVersion, ReadAtRequest, key_version};

use super::super::Check;
use super::super::client::Client;
use super::super::world::{Moment, Snapshot};
use super::key_history::read_versions;
use super::requests::{add, keys, txn};
use super::{Profile, Step, Workload};

const PATTERN: &str = "ledger/*/";
const ACCOUNTS: usize = 4;
const TRANSFERS_PER_LEDGER: u32 = 60;

pub(super) struct PastBank {
    profile: Profile,
    /// When the policy became ready.
    ready: Cell<Option<Moment>>,
    transfers: Cell<u32>,
}

fn ledger(number: u32) -> String {
    format!("ledger/{number}/")
}

fn balance(version: &KeyVersion) -> i64 {
    match &version.content {
        Some(key_version::Content::Value(text)) => text.parse().expect("a number"),
        other => panic!("{other:?} is no balance"),
    }
}

/// Returns the versions that were current at `time_ms`. `versions` lists each key's newest first.
fn state_at(versions: &[KeyVersion], time_ms: u64) -> Vec<&KeyVersion> {
    let mut state = BTreeMap::new();
    for version in versions.iter().filter(|version| version.time_ms <= time_ms) {
        state.entry(&version.key).or_insert(version);
    }
    state.into_values().collect()
}

fn check_total(state: &[&KeyVersion], time_ms: u64) -> Check {
    match state.iter().map(|version| balance(version)).sum::<i64>() {
        0 => Ok(()),
        total => {
            Err(format!("the state at {time_ms} never existed: its total is {total} in {state:?}"))
        }
    }
}

/// Checks every recorded time of a ledger that no client writes any more.
async fn check_recorded_times(client: &Client<'_>, ledger: &str) -> Check {
    // A correction of the clocks between two pages would shift the times of only some keys.
    let mut versions = read_versions(client, ledger).await?;
    for _ in 0..10 {
        let again = read_versions(client, ledger).await?;
        if std::mem::replace(&mut versions, again) == versions {
            break;
        }
    }

    let times: BTreeSet<_> = versions.iter().map(|version| version.time_ms).collect();
    for time_ms in times {
        check_total(&state_at(&versions, time_ms), time_ms)?;
        client.world.count("history: recorded time");
    }
    Ok(())
}

impl PastBank {
    pub(super) fn new(clients: u32, think_ms: u64) -> Self {
        let profile = Profile { clients, think_ms, required: &[] };
        Self { profile, ready: Cell::default(), transfers: Cell::default() }
    }

    fn current_ledger(&self) -> u32 {
        self.transfers.get() / TRANSFERS_PER_LEDGER
    }

    async fn enable(&self, client: &Client<'_>) -> Check {
        let mut request = EnableHistoryRequest::default();
        PATTERN.clone_into(&mut request.pattern);
        request.versions = Some(TRANSFERS_PER_LEDGER);
        request.keep_seconds = Some(u32::MAX);

        let is_ready = async || {
            let policy = client.send(request.clone()).await?.policy;
            let since_ms = policy.and_then(|policy| policy.consistent_since_ms);
            since_ms.ok_or_else(|| Error::new(Reason::NotServing, "it is not ready"))
        };
        client.until_ok("the policy of the ledgers", is_ready).await?;
        self.ready.set(self.ready.get().or(Some(client.world.now())));
        Ok(())
    }

    async fn transfer(&self, client: &Client<'_>) {
        let world = client.world;
        let mut accounts = keys(&ledger(self.current_ledger()), ACCOUNTS);
        self.transfers.update(|count| count + 1);

        let payer = accounts.remove(world.random(0..ACCOUNTS));
        let payee = world.pick(&accounts);
        let amount = world.random(1..100);
        // The total is zero whether or not the transfer is applied.
        let _ = client.send(txn([add(&payer, -amount), add(&payee, amount)])).await;
    }

    /// Reads a moment ago in small pages, while the transfers of that moment may still be in flight.
    async fn audit(&self, client: &Client<'_>) -> Check {
        let mut request = ReadAtRequest {
            prefix: Some(ledger(self.current_ledger())),
            limit: Some(client.world.random(1..5)),
            ..Default::default()
        };
        let age_ms = client.world.random(0..200);

        let mut versions = Vec::new();
        loop {
            // A node with another clock may reject the time, or the token after a correction.
            let page = client.call(async |at, call| {
                if request.time_ms == 0 {
                    request.time_ms = at.node.clock.cluster_time().as_millis() - age_ms;
                }
                Ok(at.api.read_at(request.clone(), call).await)
            });

            match page.await.flatten() {
                Ok(page) => {
                    versions.extend(page.versions);
                    request.page_token = page.next_page_token;
                }
                Err(error) if error.kind() == Kind::Corruption => return Err(error.to_string()),
                Err(_) => return Ok(()),
            }
            if request.page_token.is_empty() {
                client.world.count("history: past read");
                return check_total(&versions.iter().collect::<Vec<_>>(), request.time_ms);
            }
        }
    }

    async fn check_ledgers(&self, client: &Client<'_>) -> Check {
        for number in 0..=self.current_ledger() {
            check_recorded_times(client, &ledger(number)).await?;
        }
        Ok(())
    }
}

impl Workload for PastBank {
    fn profile(&self) -> Profile {
        self.profile
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if self.ready.get().is_none() {
                return self.enable(client).await;
            }
            if client.number == 0 {
                return self.audit(client).await;
            }
            self.transfer(client).await;
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            if self.ready.get().is_none() { Ok(()) } else { self.check_ledgers(client).await }
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let has_policy = self.ready.get().is_some_and(|ready| ready < backup.started);
            if has_policy { self.check_ledgers(client).await } else { Ok(()) }
        })
    }
}
