//! The calls of `UsageService`: usage, activity and quotas.

use super::{Channel, Client, Failure, RESPONSE_BYTES_MAX, service_calls};
use crate::proto::v1 as pb;
use crate::proto::v1::usage_service_client::UsageServiceClient;

impl Client {
    service_calls! {
        usage;
        /// Returns the keys and bytes below a prefix, by folder.
        pub fn get_usage: get_usage(GetUsageRequest) -> GetUsageResponse, read;
        /// Returns the busiest keys and users.
        pub fn get_activity: get_activity(GetActivityRequest) -> GetActivityResponse, read;
        /// Creates a quota or replaces its limits, without waiting until it is ready. Idempotent,
        /// but `created` may be false after a retry.
        pub fn set_quota: set_quota(SetQuotaRequest) -> SetQuotaResponse, write;
        /// Removes a quota. Idempotent, but `deleted` may be false after a retry.
        pub fn delete_quota: delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse, write;
        /// Returns the quotas.
        pub fn list_quotas: list_quotas(ListQuotasRequest) -> ListQuotasResponse, read;
        /// Reads one page of the tenants that have a quota, with their usage.
        pub fn list_tenants: list_tenants(ListTenantsRequest) -> ListTenantsResponse, read;
    }
}

fn usage(channel: Channel) -> UsageServiceClient<Channel> {
    UsageServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
