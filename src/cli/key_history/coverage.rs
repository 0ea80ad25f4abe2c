//! The options that name a history policy.

use clap::builder::NonEmptyStringValueParser;
use kvstore_net::Client;
use kvstore_net::proto::v1::{CountVersionsRequest, HistoryPolicy, ListHistoryPoliciesRequest};
use kvstore_tools::error::Result;

/// The keys that a policy covers.
#[derive(clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct Coverage {
    /// The policy's prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// The policy's pattern; * stands for one segment, as in 'tenants/*/config/'
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pattern: Option<String>,
    /// The policy that covers every key
    #[arg(long)]
    all: bool,
}

impl Coverage {
    /// Returns the `prefix` field of a request.
    pub(super) fn prefix(&self) -> Option<String> {
        self.prefix.clone().or(self.all.then(String::new))
    }

    /// Returns the `pattern` field of a request.
    pub(super) fn pattern(&self) -> String {
        self.pattern.clone().unwrap_or_default()
    }

    /// Returns the prefix or the pattern.
    pub(super) fn text(&self) -> &str {
        self.prefix.as_deref().or(self.pattern.as_deref()).unwrap_or_default()
    }

    pub(super) async fn find_policy(&self, client: &Client) -> Result<Option<HistoryPolicy>> {
        let listed = client.list_history_policies(ListHistoryPoliciesRequest::default()).await?;
        let mut policies = listed.policies.into_iter();
        Ok(policies.find(|it| it.prefix == self.text() && it.pattern == self.pattern()))
    }

    /// Returns a request for all past versions of the covered keys.
    pub(super) fn count_request(&self) -> CountVersionsRequest {
        CountVersionsRequest {
            prefix: self.prefix(),
            pattern: self.pattern(),
            ..Default::default()
        }
    }
}
