//! Previews how many past versions a command would delete.

use kvstore_net::Client;
use kvstore_net::proto::v1::CountVersionsRequest;
use kvstore_tools::error::Result;
use serde_json::{Value, json};

use crate::confirmation::{Preview, is_outage};

#[derive(Default)]
struct VersionCounts {
    versions: u64,
    keys: u64,
}

/// The past versions that a command would delete.
pub(super) struct VersionLoss {
    preview: Preview<VersionCounts>,
}

impl VersionLoss {
    pub(super) async fn count(client: &Client, mut request: CountVersionsRequest) -> Result<Self> {
        let preview = Preview::<VersionCounts>::collect(async |counts| {
            loop {
                let page = client.count_versions(request.clone()).await?;
                counts.versions += u64::from(page.versions);
                counts.keys += u64::from(page.keys);
                if page.next_page_token.is_empty() {
                    return Ok(());
                }
                request.page_token = page.next_page_token;
            }
        });

        match preview.await {
            Ok(preview) => Ok(Self { preview }),
            // Unlike counting, lower limits need no running shard.
            Err(failure) if is_outage(&failure) => Ok(Self { preview: Preview::default() }),
            Err(failure) => Err(failure.into()),
        }
    }

    /// True if the command is known to delete no version.
    pub(super) const fn is_empty(&self) -> bool {
        self.preview.is_complete && self.preview.found.versions == 0
    }

    /// Formats the number of versions.
    pub(super) fn versions(&self) -> String {
        self.preview.amount(self.preview.found.versions, "past version", "past versions")
    }

    /// Formats the numbers of versions and of their keys.
    pub(super) fn versions_and_keys(&self) -> String {
        match self.preview.found.keys {
            0 => self.versions(),
            keys => format!("{} of {}", self.versions(), self.preview.amount(keys, "key", "keys")),
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let Preview { found, is_complete } = &self.preview;
        json!({ "pastVersions": found.versions, "keys": found.keys, "complete": is_complete })
    }
}
