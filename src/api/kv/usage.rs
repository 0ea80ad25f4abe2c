//! The `GetUsage` operation.

use kvstore_core::access::{Permission, allow};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_db::shard::usage::{REPORT_BYTES_MAX, Size};
use kvstore_net::proto::v1::{FolderUsage, GetUsageRequest, GetUsageResponse};

use crate::Api;
use crate::call::Call;

const LIMIT_DEFAULT: u32 = 100;
const LIMIT_MAX: u32 = 10_000;

/// The memory for the reports while they are merged.
const WORKING_BYTES: usize = 4 * REPORT_BYTES_MAX;

impl Api {
    /// Lists the keys and bytes below a prefix by folder.
    pub async fn get_usage(
        &self,
        request: GetUsageRequest,
        call: Call,
    ) -> Result<GetUsageResponse> {
        let prefix = &request.prefix;
        self.observed(Rpc::GetUsage, call.subject(prefix), async {
            let keys = self.key_query("", "", Some(prefix), false, true)?;
            let delimiter = checked_delimiter(&request.delimiter)?;
            let limit = checked_limit(request.limit.unwrap_or(LIMIT_DEFAULT), LIMIT_MAX)?;
            let router = self.router(allow(&call.caller, Permission::ReadRange(keys.range()))?);

            call.memory.reserve_response(WORKING_BYTES, call.deadline).await?;
            let report = router
                .usage()
                .folder_usage(prefix.clone(), delimiter, limit, call.deadline)
                .await?;

            // Keys that were not counted may be direct keys too.
            let is_estimate = report.direct.is_estimate || report.other.is_estimate;
            let mut response = GetUsageResponse {
                total: Some(describe(prefix, report.total())),
                direct: Some(describe(prefix, Size { is_estimate, ..report.direct })),
                ..Default::default()
            };
            if report.other.keys > 0 || report.other.bytes > 0 {
                response.other = Some(describe(prefix, report.other));
            }
            for folder in &report.folders {
                response
                    .folders
                    .push(describe(&String::from_utf8_lossy(&folder.prefix), folder.size));
            }
            Ok(call.memory.settle(response))
        })
        .await
    }
}

pub(crate) fn checked_limit(limit: u32, max: u32) -> Result<usize> {
    if (1..=max).contains(&limit) {
        return Ok(limit as usize);
    }
    Err(Error::new(Reason::InvalidLimit, format!("limit is {limit}; it must be 1 to {max}")))
}

fn checked_delimiter(text: &str) -> Result<u8> {
    match *text.as_bytes() {
        [] => Ok(b'/'),
        [byte] if byte.is_ascii_punctuation() => Ok(byte),
        _ => {
            let shown: String = text.chars().take(16).collect();
            let message =
                format!("delimiter is {shown:?}; it must be one ASCII punctuation character");
            Err(Error::new(Reason::InvalidRequest, message).with("field", "delimiter"))
        }
    }
}

fn describe(prefix: &str, size: Size) -> FolderUsage {
    let mut usage = FolderUsage::default();
    prefix.clone_into(&mut usage.prefix);
    usage.keys = size.keys;
    usage.bytes = size.bytes;
    usage.estimated = size.is_estimate;
    usage
}
