//! Certificate revocations. Every acknowledged revocation and reinstatement reaches all nodes, and
//! survives faults and restores of the users.
//!
//! The workload bypasses the RPCs, because they record the real time, which would break replays.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvstore_api::ClusterAdmin as _;
use kvstore_core::access::{CertificateId, ChangeRecord, Document, Revocation};
use kvstore_core::error::Result;
use kvstore_storage::util::time::Timestamp;

use super::super::client::Client;
use super::{Profile, Step, Workload};

/// The expiry of all certificates, in the year 2096.
const EXPIRY: Timestamp = Timestamp::from_millis(4_000_000_000_000);

pub(super) struct Revocations {
    clients: u32,
    /// Whether each certificate is revoked. A change with an unknown outcome removes its entry.
    expected: RefCell<BTreeMap<CertificateId, bool>>,
}

impl Revocations {
    pub(super) fn new(clients: u32) -> Self {
        Self { clients, expected: RefCell::default() }
    }

    async fn set(&self, client: &Client<'_>, id: CertificateId, is_revoked: bool) -> Result<()> {
        let change = move |document: &mut Document| {
            if !is_revoked {
                return Ok(document.reinstate_certificate(id));
            }
            let changed = ChangeRecord { by: "admin".to_owned(), at: 1 };
            document
                .revoke_certificate(id, Revocation { comment: String::new(), changed })
                .map(|()| true)
        };

        self.expected.borrow_mut().remove(&id);
        client.call(async |at, _| at.member.change_users(Box::new(change)).await).await?;
        self.expected.borrow_mut().insert(id, is_revoked);
        client.world.count("certificate revocation");
        Ok(())
    }
}

impl Workload for Revocations {
    fn profile(&self) -> Profile {
        Profile { clients: self.clients, think_ms: 2_000, required: &[] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let id = CertificateId::new(&client.world.unique().to_le_bytes(), EXPIRY);
            if self.set(client, id, true).await.is_ok() && client.world.one_in(3) {
                let _ = self.set(client, id, false).await;
            }

            // Skip load bursts, which are meant for key operations.
            client.world.sleep_ms(100..200).await;
            Ok(())
        })
    }

    fn finish<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let expected = self.expected.take();
            if expected.is_empty() {
                return Ok(());
            }

            for (index, running) in client.deployment.cluster.all_running() {
                let meta = running.node.meta();
                client
                    .until_ok(&"confirming the users", async || meta.confirm_users().await)
                    .await?;

                let users = meta.users().expect("the users are confirmed");
                for (id, &is_revoked) in &expected {
                    if users.certificate_rules().revoked.contains_key(id) != is_revoked {
                        return Err(format!(
                            "node {index} has lost the last change of certificate {id}"
                        ));
                    }
                }
            }
            Ok(())
        })
    }
}
