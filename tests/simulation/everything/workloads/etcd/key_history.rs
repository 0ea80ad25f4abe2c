//! Reads pages of the keys' histories, and compares them with the revisions after the run.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use kvstore_net::proto::admin::etcd_admin_service_server::EtcdAdminService as _;
use kvstore_net::proto::admin::{GetKeyHistoryRequest, GetKeyHistoryResponse};
use tokio::time::Instant;
use tonic::Code;

use super::history::index;
use super::requests::random_key;
use super::{Check, Client, Profile, Shared, Step, Workload};

pub(super) struct KeyHistories {
    shared: Rc<Shared>,
    pages: RefCell<Vec<Page>>,
}

#[derive(Debug)]
struct Page {
    key: Bytes,
    max_revision: i64,
    /// The highest compacted revision of any replica after the read.
    compacted: i64,
    response: GetKeyHistoryResponse,
}

impl Workload for KeyHistories {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 500, required: &["etcd: key history"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(self.read(client))
    }

    fn finish<'a>(&'a self, _: &'a Client<'_>) -> Step<'a> {
        Box::pin(async { self.pages.borrow().iter().try_for_each(|page| self.check(page)) })
    }
}

impl KeyHistories {
    pub(super) fn new(shared: Rc<Shared>) -> Self {
        Self { shared, pages: RefCell::default() }
    }

    async fn read(&self, client: &Client<'_>) -> Check {
        let key = random_key(client.world);
        let max_revision = self.shared.past_revision(client.world);
        let message = GetKeyHistoryRequest {
            key: key.iter().copied().map(char::from).collect(),
            max_revision: max_revision.cast_unsigned(),
            limit: client.world.random(1..=5),
            ..Default::default()
        };

        let response = client.call(async |node, call| {
            let mut request = tonic::Request::new(message);
            request.set_timeout(call.deadline - Instant::now());
            request.extensions_mut().insert(call.memory);
            Ok(node.admin.get_key_history(request).await)
        });
        let response = match response.await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) if status.code() == Code::DataLoss => {
                return Err(format!("the history of {key:?} is corrupt: {status}"));
            }
            _ => return Ok(()),
        };

        client.world.count("etcd: key history");
        self.shared.history.follow(client);
        let compacted = self.shared.history.compacted.get();
        self.pages.borrow_mut().push(Page { key, max_revision, compacted, response });
        Ok(())
    }

    /// A page must list the newest changes without a gap, and the last page must omit only
    /// compacted changes.
    fn check(&self, page: &Page) -> Check {
        let events = self.shared.history.events.borrow();
        let mut expected = events[..=index(page.max_revision)].iter().rev().filter_map(|events| {
            events.iter().filter_map(|event| event.kv.as_ref()).rfind(|it| it.key == page.key)
        });

        for change in &page.response.changes {
            let record = expected.next();
            let numbers = [change.revision, change.writes, change.lease].map(u64::cast_signed);
            if record.map(|it| ([it.mod_revision, it.version, it.lease], &it.value))
                != Some((numbers, &change.value))
            {
                return Err(format!("{page:?} lists {change:?} instead of {record:?}"));
            }
        }

        let compacted = page.compacted.max(page.response.compacted_revision.cast_signed());
        match expected.next() {
            Some(record) if page.response.next_revision == 0 && record.mod_revision > compacted => {
                Err(format!("{page:?} ends before {record:?}"))
            }
            _ => Ok(()),
        }
    }
}
