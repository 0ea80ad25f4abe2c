//! `--at`: reads keys as they were at a past time.

use kvstore_backup::points::format_time;
use kvstore_net::Client;
use kvstore_net::proto::v1::{RangeRequest, ReadAtRequest};
use kvstore_tools::error::Result;
use kvstore_tools::output::Item;

use super::versions::{not_found, select_part, with_last_lifetime};

/// The highest limit that a node accepts.
pub(crate) const PAST_PAGE_KEYS_MAX: u32 = 1_000;

/// Returns the value that a key had at a time, or its part at `pointer`.
pub(crate) async fn item_at(
    client: &Client,
    key: &str,
    time_ms: u64,
    pointer: Option<&str>,
) -> Result<Item> {
    let request = ReadAtRequest { key: Some(key.to_owned()), time_ms, ..Default::default() };

    let version = client.read_at(request).await?.versions.pop().ok_or_else(|| {
        not_found(format!("KEY_NOT_FOUND: there was no key {key:?} at {}", format_time(time_ms)))
    })?;
    select_part(with_last_lifetime(version), pointer)
}

/// Returns the next keys that `range` had at a time, and the token of the following page. The keys
/// are empty only at the end.
pub(crate) async fn page_at(
    client: &Client,
    range: &RangeRequest,
    time_ms: u64,
) -> Result<(Vec<Item>, String)> {
    let mut request = ReadAtRequest {
        time_ms,
        // One policy must cover the prefix, so the bounds have to narrow it if the user gave none.
        prefix: Some(
            range.prefix.clone().unwrap_or_else(|| common_prefix(&range.start_key, &range.end_key)),
        ),
        ..Default::default()
    };
    request.start_key.clone_from(&range.start_key);
    request.end_key.clone_from(&range.end_key);
    request.omit_values = range.keys_only;
    request.limit = range.limit.or(Some(PAST_PAGE_KEYS_MAX));
    request.page_token.clone_from(&range.page_token);

    loop {
        let page = client.read_at(request.clone()).await?;
        if !page.versions.is_empty() || page.next_page_token.is_empty() {
            let items = page.versions.into_iter().map(with_last_lifetime).collect();
            return Ok((items, page.next_page_token));
        }
        request.page_token = page.next_page_token;
    }
}

fn common_prefix(start: &str, end: &str) -> String {
    start.chars().zip(end.chars()).take_while(|(a, b)| a == b).map(|(shared, _)| shared).collect()
}
