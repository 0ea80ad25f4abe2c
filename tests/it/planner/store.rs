//! A node together with the model's copy of its documents. Every page is checked against the model.

use kvstore_net::proto::v1::query_service_client::QueryServiceClient;
use kvstore_net::proto::v1::{BatchPutRequest, QueryRequest, item};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::ideal::DOCUMENT_COST;
use super::model::{Documents, Field, Index, Json, Operator, Output, Query, Row, Test};
use crate::support::indexes::RestClient;
use crate::support::node::TestNode;

/// The cost that each shard may add to each page, for its first probes and for reading ahead.
const OVERHEAD: usize = 100 * DOCUMENT_COST;

pub(super) struct Store {
    pub(super) node: TestNode,
    pub(super) rest: RestClient,
    pub(super) documents: Documents,
    pub(super) shards: usize,
    pub(super) channel: Channel,
}

/// A query in progress, with the totals of its pages.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    token: String,
    pub(super) is_done: bool,
    pub(super) results: usize,
    pub(super) documents: usize,
    pub(super) entries: usize,
    pub(super) skipped: usize,
    pub(super) indexes: Vec<String>,
}

impl Cursor {
    pub(super) const fn cost(&self) -> usize {
        DOCUMENT_COST * self.documents + self.entries
    }
}

impl Store {
    pub(super) async fn start(shards: usize) -> Self {
        let count = format!("kvstore.hash-ring.shards={shards}");
        let split = [count.as_str(), "kvstore.hash-ring.split-at-start=true"];
        let node = TestNode::with(if shards > 1 { &split } else { &[] }).await;

        let channel = node.channel().await;
        Self { rest: RestClient::of(&node), node, documents: Documents::new(), shards, channel }
    }

    /// Returns the highest acceptable cost of a query whose best plan costs `best`.
    pub(super) const fn cost_max(&self, best: usize, pages: usize) -> usize {
        2 * best + OVERHEAD * self.shards * pages
    }

    pub(super) async fn put(&mut self, documents: Documents) {
        let (raw, texts): (Vec<_>, Vec<_>) = documents.iter().partition(|it| it.1.text.is_empty());
        for (key, _) in raw {
            self.rest
                .send(&format!("PUT kv/{key}"), &json!({"raw": "e30="}))
                .await
                .expect("stored");
        }

        let mut client = self.node.client().await;
        for batch in texts.chunks(250) {
            let entries = batch.iter().map(|row| (row.0.clone(), row.1.text.clone())).collect();
            let request = BatchPutRequest { entries, ..BatchPutRequest::default() };
            client.batch_put(request).await.expect("stored");
        }
        self.documents.extend(documents);
    }

    pub(super) async fn put_values(&mut self, values: impl Iterator<Item = (String, Value)>) {
        self.put(values.map(|(key, value)| (key, Json::new(&value.to_string()))).collect()).await;
    }

    pub(super) async fn delete(&mut self, key: &str) {
        if self.documents.remove(key).is_some() {
            self.rest.send(&format!("DELETE kv/{key}"), &Value::Null).await.expect("deleted");
        }
    }

    pub(super) async fn create_index(&self, index: &Index) {
        let Index { name, prefix, fields, segments } = index;
        let fields: Vec<_> = fields.iter().map(Field::expression).collect();
        let keys = if index.has_pattern() { "pattern" } else { "prefix" };
        let request = json!({"name": name, keys: prefix, "fields": fields, "segments": segments});
        self.rest.build(&request).await;
    }

    pub(super) async fn drop_index(&self, name: &str) {
        self.rest.send(&format!("DELETE indexes/{name}"), &Value::Null).await.expect("dropped");
    }

    /// Reads the wanted results of `query`. Fails if the query lacks an index.
    pub(super) async fn run(&self, query: &Query) -> Result<Cursor, Status> {
        self.read(query, &query.results(&self.documents)).await
    }

    /// Like [`Self::run`], for a caller that has the model's results.
    pub(super) async fn read(&self, query: &Query, results: &[Row<'_>]) -> Result<Cursor, Status> {
        let mut cursor = Cursor::default();
        while !cursor.is_done && query.wanted.is_none_or(|wanted| cursor.results < wanted) {
            self.read_page(query, results, &mut cursor).await?;
        }
        Ok(cursor)
    }

    /// Reads the next page, and asserts that it continues `results`.
    pub(super) async fn read_page(
        &self,
        query: &Query,
        results: &[Row<'_>],
        cursor: &mut Cursor,
    ) -> Result<(), Status> {
        let mut client = QueryServiceClient::new(self.channel.clone());
        let page = match client.query(request(query, cursor)).await {
            Ok(page) => page.into_inner(),
            Err(status) => {
                let needs_index = !query.sort.is_empty() || query.index.is_some();
                let is_expected = needs_index && status.code() == Code::FailedPrecondition;
                assert!(is_expected, "{query:?} failed: {status}");
                return Err(status);
            }
        };

        let plan = page.plan.expect("a plan");
        for (item, at) in page.items.iter().zip(cursor.results..) {
            let expected = results.get(at).map(|row| row.0);
            assert_eq!(Some(&item.key), expected, "result {at} of {query:?} with {plan:?}");

            let text = item.content.as_ref().map(|content| match content {
                item::Content::Value(text) => text.as_str(),
                item::Content::Raw(_) => "",
            });
            let expected = (query.output == Output::Documents).then_some(&*results[at].1.text);
            assert_eq!(text, expected, "{} of {query:?} with {plan:?}", item.key);
        }

        let size = |count: u64| usize::try_from(count).expect("a small count");
        cursor.results += size(page.count);
        cursor.is_done = page.next_page_token.is_empty();
        if cursor.is_done {
            assert_eq!(cursor.results, results.len(), "the results of {query:?} with {plan:?}");
        } else {
            assert_ne!(page.next_page_token, cursor.token, "{query:?} makes no progress");
        }

        cursor.token = page.next_page_token;
        cursor.documents += size(plan.rows_examined);
        cursor.entries += size(plan.entries_examined);
        cursor.skipped += size(plan.rows_skipped);
        cursor.indexes.extend(plan.indexes);
        Ok(())
    }
}

pub(super) fn request(query: &Query, cursor: &Cursor) -> QueryRequest {
    let is_membership = |it: &&Test| {
        matches!(it.operator, Operator::Contains | Operator::ContainsAny | Operator::OneOf)
    };
    let (membership, filter): (Vec<_>, Vec<_>) = query.tests.iter().partition(is_membership);
    let (start, end) = query.bounds.clone().unwrap_or_default();
    let remaining = query.wanted.map_or(usize::MAX, |wanted| wanted - cursor.results);

    let request = json!({
        "prefix": query.prefix,
        "startKey": start,
        "endKey": end,
        "filter": filter.into_iter().map(test_message).collect::<Value>(),
        "membership": membership.into_iter().map(test_message).collect::<Value>(),
        "sort": query.sort.iter().map(Field::expression).collect::<Value>(),
        "ignoreCase": query.ignore_case.iter().map(|name| format!("/{name}")).collect::<Value>(),
        "asTime": query.as_time.iter().map(|name| format!("/{name}")).collect::<Value>(),
        "index": query.index.as_deref().unwrap_or_default(),
        "reverse": query.reverse,
        "keysOnly": query.output == Output::Keys,
        "countOnly": query.output == Output::Count,
        "limit": query.limit.map(|limit| limit.min(remaining)),
        "pageToken": cursor.token,
        "explain": true,
    });
    serde_json::from_value(request).expect("a valid request")
}

fn test_message(test: &Test) -> Value {
    let pointer = format!("/{}", test.name);
    let member = match test.operator {
        Operator::Exists | Operator::Missing => {
            return json!({"pointer": pointer, "exists": test.operator == Operator::Exists});
        }
        Operator::Equal => "equal",
        Operator::NotEqual => "notEqual",
        Operator::Less => "less",
        Operator::LessOrEqual => "lessOrEqual",
        Operator::Greater => "greater",
        Operator::GreaterOrEqual => "greaterOrEqual",
        Operator::Contains => "contains",
        Operator::ContainsAny => "containsAny",
        Operator::OneOf => "oneOf",
    };
    json!({"pointer": pointer, member: test.operand.text})
}
