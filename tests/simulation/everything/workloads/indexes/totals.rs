//! Totals `/n` by `/kind`, and compares the groups with a scan.

use kvstore_core::error::Result;
use kvstore_net::proto::v1::{AggregateGroup, AggregateRequest, Consistency};

use super::super::super::Check;
use super::super::super::client::Client;
use super::super::super::world::Entries;
use super::PAGES_MAX;
use super::calls::query_request;
use super::model::{Search, is_equal};

/// Aggregates the documents of an unordered `search`.
pub(super) async fn read(
    client: &Client<'_>,
    search: &Search,
    level: Consistency,
) -> Result<Vec<AggregateGroup>> {
    let query = query_request(search, level);
    let mut request = AggregateRequest {
        prefix: query.prefix,
        start_key: query.start_key,
        filter: query.filter,
        membership: query.membership,
        ignore_case: query.ignore_case,
        as_time: query.as_time,
        index: query.index,
        consistency: query.consistency,
        fields: vec!["/n".to_owned()],
        group_by: Some("/kind".to_owned()),
        ..Default::default()
    };

    for _ in 0..PAGES_MAX {
        let page = client.send(request.clone()).await?;
        if page.next_page_token.is_empty() {
            return Ok(page.groups);
        }
        request.page_token = page.next_page_token;
    }
    panic!("{search:?} has more than {PAGES_MAX} pages");
}

/// Checks that `groups` are the totals of `search` on `entries`.
pub(super) fn check(search: &Search, groups: &[AggregateGroup], entries: &Entries) -> Check {
    let mut remaining = search.expected(entries);
    let is_correct = |group: &AggregateGroup| {
        let value = group.value.as_ref().and_then(|text| search.parse_for("/kind", text));
        let members =
            remaining.extract_if(.., |(_, entry)| match (search.part(entry, "/kind"), &value) {
                (Some(kind), Some(value)) => is_equal(&kind, value),
                (kind, _) => kind == value,
            });
        let parts: Vec<_> = members.map(|(_, entry)| search.part(&entry, "/n")).collect();
        let numbers = || parts.iter().flatten().filter_map(|part| tenths(&part.to_string()));

        let totals = &group.fields[0];
        let found = [&totals.sum, &totals.min, &totals.max].map(|it| tenths(it.as_deref()?));
        group.count == parts.len() as u64
            && totals.count == numbers().count() as u64
            && totals.count + totals.skipped == group.count
            && found == [Some(numbers().sum()), numbers().min(), numbers().max()]
    };

    if groups.iter().all(is_correct) && remaining.is_empty() {
        return Ok(());
    }
    Err(format!("totals differ from their scan: {search:?} returned {groups:?} for {entries:?}"))
}

/// Parses a JSON number with at most one decimal place and no negative exponent.
fn tenths(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once('e').unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    Some(format!("{whole}{fraction}").parse::<i128>().ok()? * 10_i128.pow(exponent.parse().ok()?))
}
