//! Reads the users and roles for a snapshot, and logs what does not carry over to etcd.

use std::sync::Arc;
use std::time::Duration;

use kvstore_core::access::Caller;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use tokio::time::timeout;
use tonic::Status;

use super::super::EtcdService;
use super::super::errors::to_status;
use super::{accounts, offload};
use crate::etcd_snapshot::AuthState;

/// The users wait for a quorum for as long as the keys do.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of warnings that are logged for one snapshot. The file has all warnings.
const LOGGED_WARNINGS_MAX: usize = 20;

const UNCONFIRMED: &str = "the users and roles may lack recent changes, such as revocations, because the node had no quorum";

impl EtcdService {
    /// Returns the current users and roles in etcd's form. An anonymous `caller` gets no password
    /// hashes, although it is an administrator on a node that requires no credentials.
    pub(super) async fn export_users(
        &self,
        caller: &Caller,
        is_guarded: bool,
    ) -> Result<AuthState, Status> {
        let cluster = &self.api.0.cluster;
        let confirmation = timeout(QUORUM_TIMEOUT, cluster.confirm_users()).await;
        let document = match cluster.users() {
            Ok(document) => document,
            Err(error) if is_guarded => return Err(to_status(error)),
            Err(_) => Arc::default(),
        };

        let includes_passwords = caller.is_user();
        let now = SystemClock.now();
        let translate =
            move || Ok(accounts::translate(&document, is_guarded, includes_passwords, now));
        let mut auth = offload(translate).await?.map_err(|reason| {
            Status::failed_precondition(format!("cannot create the snapshot: {reason}"))
        })?;

        let warnings = &mut auth.report.warnings;
        if !matches!(confirmation, Ok(Ok(()))) {
            warnings.insert(0, UNCONFIRMED.to_owned());
        }
        if !warnings.is_empty() {
            let count = warnings.len();
            let first = warnings[..count.min(LOGGED_WARNINGS_MAX)].join(" | ");
            tracing::warn!(
                count,
                %first,
                "etcd cannot represent all access rules; `kvstore etcd inspect FILE` lists the snapshot's warnings"
            );
        }
        Ok(auth)
    }
}
