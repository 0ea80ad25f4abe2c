//! Previews the tenants that a new history policy would block.

use kvstore_net::Client;
use kvstore_net::proto::admin::{BlockedTenant, PredictHistoryRequest, PredictHistoryResponse};
use kvstore_net::proto::v1::{EnableHistoryRequest, ListQuotasRequest};
use kvstore_tools::error::Result;
use kvstore_tools::output::size;

use crate::confirmation::{Preview, is_outage};

/// The number of tenants that a question names.
const NAMED_MAX: usize = 10;

impl Preview<PredictHistoryResponse> {
    pub(super) async fn of_policy(client: &Client, policy: &EnableHistoryRequest) -> Result<Self> {
        let mut request = PredictHistoryRequest::default();
        request.prefix.clone_from(&policy.prefix);
        request.pattern.clone_from(&policy.pattern);
        request.delimiter.clone_from(&policy.delimiter);

        match client.predict_history(request).await {
            Ok(found) => Ok(Self { is_complete: found.complete, found }),
            Err(failure) if is_outage(&failure) => Ok(Self::default()),
            // A node of release 0.7.0 cannot predict, which matters only if there is a byte limit.
            Err(failure) if failure.is_unimplemented() => {
                let quotas = client.list_quotas(ListQuotasRequest::default()).await?.quotas;
                let is_complete = quotas.iter().all(|quota| quota.max_bytes.is_none());
                Ok(Self { is_complete, ..Self::default() })
            }
            Err(failure) => Err(failure.into()),
        }
    }

    /// Returns the action to confirm, or `None` if the policy is known to block no tenant.
    pub(super) fn blocking_action(&self) -> Option<String> {
        let PredictHistoryResponse { tenants, count, .. } = &self.found;
        if self.is_complete && *count == 0 {
            return None;
        }

        let mut names: Vec<_> = tenants.iter().take(NAMED_MAX).map(describe).collect();
        if *count > names.len() as u64 {
            names.push("and others".to_owned());
        }
        let list = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        Some(format!(
            "which counts towards quotas, and so block the writes that add data to {}{list}",
            self.amount(*count, "tenant", "tenants")
        ))
    }
}

fn describe(tenant: &BlockedTenant) -> String {
    let name = match tenant.prefix.as_str() {
        "" => "the entire cluster".to_owned(),
        prefix => format!("{prefix:?}"),
    };
    let [now, then, max] = [tenant.bytes, tenant.predicted_bytes, tenant.max_bytes].map(size);
    format!("{name} (from {now} to about {then}, with a limit of {max})")
}
