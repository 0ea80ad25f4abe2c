//! The kinds of change. Each retries until it is acknowledged, and then updates the model.

use std::cell::RefCell;

use kvstore_core::error::{Kind, Reason};
use kvstore_net::proto::v1::HistoryOperation::{
    Add, Delete, Expire, LeaseEnd, Patch, Put, Rollback,
};
use kvstore_net::proto::v1::{
    AddOperation, BatchPutRequest, DeleteRangeRequest, DeleteRequest, GetVersionRequest,
    GrantLeaseRequest, HistoryOperation, Operation, PlanRollbackRequest, PurgeHistoryRequest,
    PutOperation, PutRequest, RevokeLeaseRequest, RollbackRequest, RollbackStep, TxnRequest,
    key_version,
};

use super::super::super::Check;
use super::super::super::client::Client;
use super::super::requests::{add_with, batch, delete, merge, put, store, store_with, txn};
use super::model::{Change, Model};
use super::read_versions;

/// One user's change to a folder, whose keys no other client writes.
pub(super) struct Write<'a> {
    pub(super) client: &'a Client<'a>,
    pub(super) model: &'a RefCell<Model>,
    pub(super) folder: &'a str,
    pub(super) keys: &'a [String],
    pub(super) user: &'a str,
    pub(super) comment: Option<String>,
}

impl Write<'_> {
    fn record(
        &self,
        key: &str,
        operation: HistoryOperation,
        value: Option<String>,
        version: Option<u64>,
    ) {
        let mut change = Change { operation, value, version, ..Change::default() };
        if !matches!(operation, Expire | LeaseEnd) {
            change.user = self.user.to_owned();
            change.comment = self.comment.clone().unwrap_or_default();
        }

        let mut model = self.model.borrow_mut();
        let of_key = model.entry(key.to_owned()).or_default();
        if change.value.is_some() || of_key.value().is_some() {
            of_key.changes.push(change);
            self.client.world.count(operation.as_str_name());
        }
    }

    fn txn(&self, operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
        let request_id = Some(self.client.world.request_id());
        TxnRequest { request_id, comment: self.comment.clone(), ..txn(operations) }
    }

    pub(super) async fn put(&self) -> Check {
        let world = self.client.world;
        let key = world.pick(self.keys);
        let value = world.unique();

        let request_id = Some(world.request_id());
        let request = PutRequest { request_id, comment: self.comment.clone(), ..put(&key, value) };
        let version = self.client.send_until_ok(request).await?.version;
        self.record(&key, Put, Some(value.to_string()), Some(version));
        Ok(())
    }

    pub(super) async fn delete(&self) -> Check {
        let key = self.client.world.pick(self.keys);
        let request = DeleteRequest {
            key: key.clone(),
            if_version: None,
            request_id: Some(self.client.world.request_id()),
            comment: self.comment.clone(),
        };
        self.client.send_until_ok(request).await?;
        self.record(&key, Delete, None, None);
        Ok(())
    }

    pub(super) async fn batch(&self) -> Check {
        let value = self.client.world.unique();
        let request = batch(self.keys, value, Some(self.client.world.request_id()));
        let request = BatchPutRequest { comment: self.comment.clone(), ..request };
        self.client.send_until_ok(request).await?;

        for key in self.keys {
            self.record(key, Put, Some(value.to_string()), None);
        }
        Ok(())
    }

    /// Changes each key with a random operation, in one transaction.
    pub(super) async fn mixed_txn(&self) -> Check {
        let world = self.client.world;
        let plan = |key: &String| {
            let current = self.model.borrow().get(key).and_then(|it| it.value().cloned());
            let number = current.map(|text| text.trim().parse::<u64>().expect("a number"));
            let value = world.unique().to_string();

            match (world.random(0..4), number) {
                (0, _) => (delete(key), Delete, None),
                (1, Some(_)) => (merge(key, value.clone()), Patch, Some(value)),
                (2, Some(number)) => {
                    (add_with(key, 1, AddOperation::default()), Add, Some((number + 1).to_string()))
                }
                _ => (store(key, value.clone()), Put, Some(value)),
            }
        };
        let planned: Vec<_> = self.keys.iter().map(plan).collect();
        self.client.send_until_ok(self.txn(planned.iter().map(|it| it.0.clone()))).await?;

        for (key, (_, operation, value)) in self.keys.iter().zip(planned) {
            self.record(key, operation, value, None);
        }
        Ok(())
    }

    /// Stores the keys with a TTL or a lease, and waits until they are gone.
    pub(super) async fn ephemeral(&self) -> Check {
        let client = self.client;
        let world = client.world;
        let mut options = PutOperation::default();
        if world.one_in(2) {
            let grant = GrantLeaseRequest { ttl: 2, request_id: Some(world.request_id()) };
            options.lease = Some(client.send_until_ok(grant).await?.id);
        } else {
            options.ttl = Some(1);
        }

        let value = world.unique();
        let puts = self.txn(self.keys.iter().map(|key| store_with(key, value, &options)));
        if client.send_until_ok_or(puts, &[Reason::LeaseNotFound]).await?.is_none() {
            return Ok(());
        }
        if let Some(id) = options.lease.filter(|_| world.one_in(2)) {
            client.send_until_ok(RevokeLeaseRequest { id }).await?;
        }
        client
            .until_empty("ephemeral keys stay", async || client.read_keys(self.keys).await)
            .await?;

        for key in self.keys {
            self.record(key, Put, Some(value.to_string()), None);
            self.record(key, if options.ttl.is_some() { Expire } else { LeaseEnd }, None, None);
        }
        Ok(())
    }

    /// Restores a key's oldest version. That trims the version, which a retry must tolerate.
    pub(super) async fn roll_back_key(&self) -> Check {
        let key = self.client.world.pick(self.keys);
        let versions = read_versions(self.client, &key).await?;
        let [newest, .., oldest] = &versions[..] else { return Ok(()) };

        let step = RollbackStep {
            key,
            if_version: Some(if newest.deleted { 0 } else { newest.version }),
            to_version: Some(oldest.version),
            ..Default::default()
        };
        self.roll_back(vec![step]).await
    }

    /// Returns the folder to the time of one of its versions.
    pub(super) async fn roll_back_folder(&self) -> Check {
        let versions = read_versions(self.client, self.folder).await?;
        if versions.is_empty() {
            return Ok(());
        }

        let request = PlanRollbackRequest {
            prefix: Some(self.folder.to_owned()),
            time_ms: self.client.world.pick(&versions).time_ms,
            ..Default::default()
        };
        // A node with a wrong clock may reject the time.
        let plan = self.client.call(async |at, call| Ok(at.api.plan_rollback(request, call).await));
        match plan.await.flatten() {
            Ok(plan) if !plan.steps.is_empty() => {
                self.client.world.count("history: planned rollback");
                self.roll_back(plan.steps).await
            }
            Err(error) if error.kind() == Kind::Corruption => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    async fn roll_back(&self, mut steps: Vec<RollbackStep>) -> Check {
        let mut values = Vec::new();
        for step in &mut steps {
            let value = self.value_at(&step.key, step.to_version()).await?;
            step.ttl = value.is_some().then_some(0);
            values.push(value);
        }

        let mut request = RollbackRequest::default();
        request.steps.clone_from(&steps);
        request.comment.clone_from(&self.comment);
        request.request_id = Some(self.client.world.request_id());
        let versions = self.client.send_until_ok(request).await?.versions;

        for ((step, value), version) in steps.iter().zip(values).zip(versions) {
            let version = value.is_some().then_some(version);
            self.record(&step.key, Rollback, value, version);
        }
        Ok(())
    }

    async fn value_at(&self, key: &str, version: u64) -> Check<Option<String>> {
        if version == 0 {
            return Ok(None);
        }

        let request = GetVersionRequest { key: key.into(), version };
        match self.client.send_until_ok(request).await?.version.and_then(|it| it.content) {
            Some(key_version::Content::Value(text)) => Ok(Some(text)),
            Some(raw) => Err(format!("version {version} of {key} is {raw:?}")),
            None => Ok(None),
        }
    }

    pub(super) async fn delete_range(&self) -> Check {
        let request = DeleteRangeRequest {
            prefix: Some(self.folder.to_owned()),
            comment: self.comment.clone(),
            ..DeleteRangeRequest::default()
        };
        self.client.send_until_ok(request).await?;

        for key in self.keys {
            self.record(key, Delete, None, None);
        }
        Ok(())
    }

    pub(super) async fn purge(&self) -> Check {
        let key = self.client.world.pick(self.keys);
        let mut request = PurgeHistoryRequest::default();
        request.key.clone_from(&key);
        self.client.send_until_ok(request).await?;

        self.model.borrow_mut().entry(key).or_default().is_purged = true;
        self.client.world.count("history: purged");
        Ok(())
    }
}
