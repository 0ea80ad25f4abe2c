//! The `DeleteRange` operation. The caller needs write permission for the entire range.

use kvstore_core::access::{Permission, allow};
use kvstore_core::cluster::HistoryCatalog;
use kvstore_core::error::{Error, Reason, Result};
use kvstore_core::operations::Rpc;
use kvstore_net::proto::v1::{DeleteRangeRequest, DeleteRangeResponse};
use kvstore_storage::engine::KeyRange;

use super::delete_record::{Bounds, DeleteRecord};
use super::validate::shown_pointer as shortened;
use crate::{Api, call::Call};

impl Api {
    /// Deletes the keys that currently exist in a range.
    pub async fn delete_range(
        &self,
        request: DeleteRangeRequest,
        call: Call,
    ) -> Result<DeleteRangeResponse> {
        let DeleteRangeRequest { start_key, end_key, prefix, all, comment } = request;
        let prefix = prefix.unwrap_or_default();
        let first = if prefix.is_empty() { &start_key } else { &prefix };
        self.observed(Rpc::DeleteRange, call.subject(first), async {
            let bounds = Bounds { prefix: &prefix, start: &start_key, end: &end_key };
            check_closed(bounds, all)?;
            check_within_prefix(bounds)?;
            let query = self.key_query(&start_key, &end_key, Some(&prefix), false, true)?;
            let router = self.router(allow(&call.caller, Permission::WriteRange(query.range()))?);

            let is_recorded = |catalog: &HistoryCatalog| has_policy(query.range(), catalog);
            let attribution =
                self.checked_attribution(&call, comment.as_deref(), is_recorded).await?;
            let router = router.attributed(attribution);

            let record = DeleteRecord::begin(self, &call, bounds);
            let result = router.delete_range_with(query, record.deleted(), call.deadline).await;
            record.end(&result);
            Ok(DeleteRangeResponse { deleted: result? })
        })
        .await
    }
}

/// Rejects a range that extends to the first or the last key of the store, unless the client has set
/// `all`. An empty bound is usually a variable that was never set.
fn check_closed(Bounds { prefix, start, end }: Bounds<'_>, all: bool) -> Result<()> {
    if all || !prefix.is_empty() {
        return Ok(());
    }

    let message = match (start, end) {
        ("", "") => "no bound is set, which would delete every key; set prefix, or start_key and end_key, or set all to confirm".to_owned(),
        (start, "") => format!(
            "end_key is empty, which would delete every key from {:?} to the end of the store; set end_key or prefix, or set all to confirm",
            shortened(start)
        ),
        ("", end) => format!(
            "start_key is empty, which would delete every key of the store before {:?}; set start_key or prefix, or set all to confirm",
            shortened(end)
        ),
        _ => return Ok(()),
    };
    Err(Error::new(Reason::InvalidRequest, message).with("field", "all"))
}

/// Rejects a bound outside the prefix. Such a bound selects either all of the prefix or none of it,
/// and was usually meant to be relative to the prefix. Reads accept it, because they lose nothing,
/// and a program may apply one set of bounds to several prefixes.
fn check_within_prefix(Bounds { prefix, start, end }: Bounds<'_>) -> Result<()> {
    for (field, bound) in [("start_key", start), ("end_key", end)] {
        if !bound.is_empty() && !bound.starts_with(prefix) {
            let (prefix, bound) = (shortened(prefix), shortened(bound));
            let message = format!(
                "{field} {bound:?} does not start with the prefix {prefix:?}, so nothing was deleted; a bound is a whole key, such as {:?}",
                format!("{prefix}{bound}")
            );
            return Err(Error::new(Reason::InvalidRange, message).with("field", field));
        }
    }
    Ok(())
}

/// True if a history policy covers a part of `range`. A pattern may also match only keys near its bounds.
fn has_policy(range: KeyRange<'_>, catalog: &HistoryCatalog) -> bool {
    // All keys of the range start with the part that its bounds share.
    let end = range.end.unwrap_or_default();
    let shared = range.start.iter().zip(end).take_while(|(start, end)| start == end).count();

    catalog.policies.iter().map(|policy| &policy.scope).any(|scope| {
        let literal = scope.literal_prefix().as_bytes();
        (range.start.starts_with(literal) || range.contains(literal))
            && scope.overlaps_prefix(&range.start[..shared])
    })
}
