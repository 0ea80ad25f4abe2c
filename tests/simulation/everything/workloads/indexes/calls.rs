//! Sends a [`Search`] through the API, as a Query, Range or Count.

use kvstore_core::error::Result;
use kvstore_json::Test;
use kvstore_net::proto::v1::{
    Consistency, CountRequest, FieldTest, MembershipTest, QueryRequest, RangeRequest, field_test,
    membership_test,
};

use super::super::super::client::Client;
use super::PAGES_MAX;
use super::model::{Documents, Membership, Search};

fn filter(search: &Search) -> Vec<FieldTest> {
    let tests = search.tests.iter().cloned().map(|(pointer, test, operand)| {
        let test = match test {
            Test::Exists => field_test::Test::Exists(true),
            Test::Missing => field_test::Test::Exists(false),
            Test::Equal => field_test::Test::Equal(operand),
            Test::NotEqual => field_test::Test::NotEqual(operand),
            Test::Less => field_test::Test::Less(operand),
            Test::LessOrEqual => field_test::Test::LessOrEqual(operand),
            Test::Greater => field_test::Test::Greater(operand),
            Test::GreaterOrEqual => field_test::Test::GreaterOrEqual(operand),
        };
        FieldTest { pointer: pointer.to_owned(), test: Some(test) }
    });
    tests.collect()
}

fn membership(membership: Membership) -> MembershipTest {
    let (pointer, test) = match membership {
        Membership::Contains(pointer, value) => (pointer, membership_test::Test::Contains(value)),
        Membership::ContainsAny(pointer, values) => {
            (pointer, membership_test::Test::ContainsAny(values))
        }
        Membership::OneOf(pointer, values) => (pointer, membership_test::Test::OneOf(values)),
    };

    let mut message = MembershipTest::default();
    pointer.clone_into(&mut message.pointer);
    message.test = Some(test);
    message
}

pub(super) fn query_request(search: &Search, level: Consistency) -> QueryRequest {
    let mut request = QueryRequest::default();
    search.prefix.clone_into(&mut request.prefix);
    search.start.clone_into(&mut request.start_key);
    request.filter = filter(search);
    request.membership.extend(search.memberships.iter().cloned().map(membership));
    match search.sort[..] {
        [(field, false)] => request.order_by = Some(field.to_owned()),
        _ => request.sort.extend(search.sort_expressions()),
    }
    request.ignore_case.extend(search.ignore_case.iter().map(|field| (*field).to_owned()));
    request.as_time.extend(search.as_time.iter().map(|field| (*field).to_owned()));
    search.index.unwrap_or_default().clone_into(&mut request.index);
    request.reverse = search.reverse;
    request.consistency = level.into();
    request
}

/// True if Range and Count can express `search`.
const fn is_plain(search: &Search) -> bool {
    !search.is_ordered()
        && search.memberships.is_empty()
        && search.ignore_case.is_empty()
        && search.as_time.is_empty()
        && search.index.is_none()
}

/// Reads all pages of `search`, with Range if possible.
pub(super) async fn documents(
    client: &Client<'_>,
    search: &Search,
    level: Consistency,
) -> Result<Documents> {
    let world = client.world;
    let limit = Some(world.random(2..12));

    let mut documents = Documents::new();
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let (items, next) = if is_plain(search) {
            let request = RangeRequest {
                prefix: Some(search.prefix.to_owned()),
                start_key: search.start.to_owned(),
                filter: filter(search),
                reverse: search.reverse,
                consistency: level.into(),
                limit,
                page_token,
                ..RangeRequest::default()
            };
            client.send(request).await.map(|page| (page.items, page.next_page_token))?
        } else {
            let mut request = query_request(search, level);
            request.limit = limit;
            request.page_token = page_token;
            client.send(request).await.map(|page| (page.items, page.next_page_token))?
        };

        documents.extend(items.into_iter().map(|item| world.observe(item)));
        if next.is_empty() {
            return Ok(documents);
        }
        page_token = next;
    }
    panic!("{search:?} has more than {PAGES_MAX} pages");
}

/// Counts the documents of `search`, with Count if possible.
pub(super) async fn count(client: &Client<'_>, search: &Search, level: Consistency) -> Result<u64> {
    let mut total = 0;
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let (count, next) = if is_plain(search) {
            let request = CountRequest {
                prefix: Some(search.prefix.to_owned()),
                start_key: search.start.to_owned(),
                filter: filter(search),
                consistency: level.into(),
                page_token,
                ..CountRequest::default()
            };
            client.send(request).await.map(|page| (page.count, page.next_page_token))?
        } else {
            let mut request = query_request(search, level);
            request.count_only = true;
            request.page_token = page_token;
            client.send(request).await.map(|page| (page.count, page.next_page_token))?
        };

        total += count;
        if next.is_empty() {
            return Ok(total);
        }
        page_token = next;
    }
    panic!("{search:?} has more than {PAGES_MAX} pages");
}
