//! Touch, Patch and Count.

use super::call::CallPolicy;
use super::{Client, Failure, kv, request_id};
use crate::proto::v1::{CountRequest, PatchRequest, PatchResponse, TouchRequest, TouchResponse};

impl Client {
    /// Sets or removes a key's TTL. Adds a `request_id` if there is none.
    pub async fn touch(&self, mut request: TouchRequest) -> Result<TouchResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        request.request_id.get_or_insert_with(request_id);
        let touch = |channel, request| async move { kv(channel).touch(request).await };
        self.pipelined(policy, &request, touch).await
    }

    /// Changes part of a document. Adds a `request_id` if there is none.
    pub async fn patch(&self, mut request: PatchRequest) -> Result<PatchResponse, Failure> {
        let policy = CallPolicy::hedged_write(self.timeout);
        request.request_id.get_or_insert_with(request_id);
        let patch = |channel, request| async move { kv(channel).patch(request).await };
        self.pipelined(policy, &request, patch).await
    }

    /// Counts the keys in a range by adding up all pages. The timeout applies to each page.
    pub async fn count(&self, mut request: CountRequest) -> Result<u64, Failure> {
        let policy = CallPolicy::read(self.timeout);
        let mut total = 0;
        loop {
            let page = self
                .routed(policy, &request, |channel, request| async move {
                    kv(channel).count(request).await
                })
                .await?;
            total += page.count;
            if page.next_page_token.is_empty() {
                return Ok(total);
            }
            request.page_token = page.next_page_token;
        }
    }
}
