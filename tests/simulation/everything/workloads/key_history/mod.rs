//! Each key's history equals its last acknowledged changes, with their authors and comments. A retried
//! write appears once.
//!
//! Each client has its own policy, and changes the keys of one folder at a time.

mod model;
mod writes;

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::v1::{
    DisableHistoryRequest, EnableHistoryRequest, HistoryOperation, KeyVersion,
    ListHistoryPoliciesRequest, ListVersionsRequest,
};

use self::model::{Change, Model, VERSIONS};
use self::writes::Write;
use super::super::Check;
use super::super::client::Client;
use super::super::world::{Moment, Snapshot};
use super::requests::{batch, keys};
use super::{Profile, Step, Workload};

const KEYS_PER_FOLDER: usize = 3;

#[derive(Clone)]
struct Policy {
    prefix: String,
    ready: Moment,
    /// The prefix of the keys that the client is changing.
    folder: String,
}

pub(super) struct KeyHistory {
    profile: Profile,
    /// The ready policy of each client.
    policies: RefCell<BTreeMap<u32, Policy>>,
    model: RefCell<Model>,
}

/// Reads all versions under `prefix`, each page at a random node.
pub(super) async fn read_versions(client: &Client<'_>, prefix: &str) -> Check<Vec<KeyVersion>> {
    let mut request = ListVersionsRequest {
        prefix: Some(prefix.to_owned()),
        limit: Some(client.world.random(5..40)),
        ..Default::default()
    };

    let mut versions = Vec::new();
    loop {
        let page = client.send_until_ok(request.clone()).await?;
        versions.extend(page.versions);
        if page.next_page_token.is_empty() {
            return Ok(versions);
        }
        request.page_token = page.next_page_token;
    }
}

fn of_key(versions: &[KeyVersion], key: &str) -> Vec<KeyVersion> {
    versions.iter().filter(|it| it.key == key).cloned().collect()
}

async fn await_ready(client: &Client<'_>, prefix: &str) -> Check {
    let is_ready = async || {
        let policies = client.send(ListHistoryPoliciesRequest::default()).await?.policies;
        let ready = policies.iter().find(|it| it.prefix == prefix && it.ready);
        ready.map(drop).ok_or_else(|| Error::new(Reason::NotServing, "it is not ready"))
    };
    client.until_ok(format!("the policy of {prefix}"), is_ready).await
}

impl KeyHistory {
    pub(super) fn new(clients: u32, think_ms: u64) -> Self {
        let profile = Profile { clients, think_ms, required: &["history: compared"] };
        Self { profile, policies: RefCell::default(), model: RefCell::default() }
    }

    /// Stores some keys under a new prefix, and then enables their history.
    async fn enable(&self, client: &Client<'_>) -> Check {
        let world = client.world;
        let prefix = format!("past/{}-", world.unique());
        let folder = format!("{prefix}0-");
        let keys = keys(&folder, KEYS_PER_FOLDER);
        client.send_until_ok(batch(&keys, 0, Some(world.request_id()))).await?;
        // The read waits until every shard has finished the batch.
        let entries = client.read_keys(&keys).await?;

        let request = EnableHistoryRequest {
            prefix: Some(prefix.clone()),
            versions: VERSIONS.try_into().ok(),
            keep_seconds: Some(u32::MAX),
            ..Default::default()
        };
        client.send_until_ok(request).await?;
        await_ready(client, &prefix).await?;

        for (key, entry) in entries {
            self.model.borrow_mut().entry(key).or_default().changes.push(Change {
                operation: HistoryOperation::Existing,
                value: Some(entry.value),
                version: Some(entry.version),
                ..Change::default()
            });
        }
        let policy = Policy { prefix, ready: world.now(), folder };
        self.policies.borrow_mut().insert(client.number, policy);
        Ok(())
    }

    async fn disable(&self, client: &Client<'_>, prefix: String) -> Check {
        self.policies.borrow_mut().remove(&client.number);

        let request = DisableHistoryRequest { prefix: Some(prefix), ..Default::default() };
        client.send_until_ok(request).await?;
        client.world.count("history: disabled");
        Ok(())
    }

    async fn change(&self, client: &Client<'_>, policy: &Policy) -> Check {
        let world = client.world;
        let user = world.pick(&["ada", "bob"]);
        let write = Write {
            client: &client.as_user(user),
            model: &self.model,
            folder: &policy.folder,
            keys: &keys(&policy.folder, KEYS_PER_FOLDER),
            user,
            comment: world.one_in(2).then(|| format!("ticket {}", world.unique())),
        };

        match world.random(0..16) {
            0..3 => return write.put().await,
            3 => return write.delete().await,
            4..6 => return write.batch().await,
            6..10 => return write.mixed_txn().await,
            10 => return write.ephemeral().await,
            11..13 => return write.roll_back_key().await,
            13 => return write.roll_back_folder().await,
            14 => write.delete_range().await?,
            // An admin call checks its user again, and the simulated nodes have no users.
            _ => Write { client, ..write }.purge().await?,
        }

        // These two have no request id, so a delayed attempt could affect later changes of the folder.
        let folder = format!("{}{}-", policy.prefix, world.unique());
        self.policies.borrow_mut().insert(client.number, Policy { folder, ..policy.clone() });
        Ok(())
    }

    async fn compare(&self, client: &Client<'_>, prefix: &str) -> Check {
        let versions = read_versions(client, prefix).await?;

        let model = self.model.borrow();
        if let Some(surplus) = versions.iter().find(|it| !model.contains_key(&it.key)) {
            return Err(format!("no client wrote {surplus:?}"));
        }
        for (key, expected) in model.iter().filter(|(key, _)| key.starts_with(prefix)) {
            expected.check(&of_key(&versions, key)).map_err(|fault| format!("{key}: {fault}"))?;
        }
        client.world.count("history: compared");
        Ok(())
    }

    /// Checks that each key has a history that it once had, which includes the backup's document.
    async fn compare_restored(
        &self,
        client: &Client<'_>,
        prefix: &str,
        backup: &Snapshot,
    ) -> Check {
        // A key that expired between two pages would tear its history.
        let ephemeral = async || {
            let snapshot = client.until_ok(prefix, async || client.snapshot(prefix).await).await?;
            let entries = snapshot.entries.into_iter();
            Ok(entries.filter(|(_, it)| it.has_ttl || it.lease.is_some()).collect())
        };
        client.until_empty("restored ephemeral keys stay", ephemeral).await?;
        await_ready(client, prefix).await?;

        // A sweep records the removal of a key that ended before the cluster opened.
        let swept = async || {
            let versions = read_versions(client, prefix).await;
            let versions = versions.map_err(|why| Error::new(Reason::Internal, why))?;
            let is_unswept = |it: &KeyVersion| {
                let newest = &of_key(&versions, &it.key)[0];
                newest.ttl.is_some() || newest.lease.is_some()
            };
            if versions.iter().any(is_unswept) {
                return Err(Error::new(Reason::NotServing, "an ended key has no removal"));
            }
            Ok(versions)
        };
        let versions = client.until_ok(prefix, swept).await?;

        for (key, model) in self.model.borrow().iter().filter(|(key, _)| key.starts_with(prefix)) {
            let stored = of_key(&versions, key);
            model.check_restored(&stored).map_err(|fault| format!("restored {key}: {fault}"))?;

            let document = backup.entries.get(key).filter(|it| !it.has_ttl && it.lease.is_none());
            let newest = stored.first().filter(|it| !it.deleted);
            if newest.map(|it| it.version) != document.map(|it| it.version) {
                return Err(format!("{key} was restored as {document:?}, with {stored:?}"));
            }
        }
        client.world.count("history: restored");
        Ok(())
    }
}

impl Workload for KeyHistory {
    fn profile(&self) -> Profile {
        self.profile
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let policy = self.policies.borrow().get(&client.number).cloned();
            let Some(policy) = policy else { return self.enable(client).await };

            // The first client keeps its policy, so that its history crosses every resharding.
            if client.number > 0 && client.world.one_in(20) {
                self.compare(client, &policy.prefix).await?;
                return self.disable(client, policy.prefix).await;
            }
            Box::pin(self.change(client, &policy)).await?;
            self.compare(client, &policy.folder).await
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let policies = self.policies.borrow().clone();
            for policy in policies.values() {
                self.compare(client, &policy.prefix).await?;
            }
            Ok(())
        })
    }

    fn check_restored<'a>(&'a self, client: &'a Client<'_>, backup: &'a Snapshot) -> Step<'a> {
        Box::pin(async move {
            let policies = self.policies.borrow().clone();
            for policy in policies.values().filter(|it| it.ready < backup.started) {
                self.compare_restored(client, &policy.prefix, backup).await?;
            }
            Ok(())
        })
    }
}
