//! The requests of the index benchmark, for kvstore and for PostgreSQL.

use tonic::transport::{Channel, Endpoint};

use crate::Outcome;
use crate::documents::{Documents, Row};
use crate::job::Job;
use crate::postgres::Connection;
use crate::proto::kvstore::v1 as proto;
use crate::proto::kvstore::v1::kv_service_client::KvServiceClient;
use crate::proto::kvstore::v1::query_service_client::QueryServiceClient;

/// The number of documents that [`Store::newest_open`] returns.
pub const TOP: u32 = 20;

/// kvstore's callers share this many connections, as in the comparison with etcd.
const GRPC_CONNECTIONS: u64 = 2;

/// One query in the form for each system.
pub struct Query<'a> {
    pub request: proto::QueryRequest,
    /// The name of PostgreSQL's prepared statement.
    pub statement: &'a str,
    pub parameters: Vec<String>,
}

/// One caller's connection to the server.
pub enum Store {
    Kvstore(Channel),
    Postgres(Connection),
}

impl Store {
    /// Connects `callers` callers.
    pub async fn open(job: &Job, callers: u64) -> Outcome<Vec<Self>> {
        let mut stores = Vec::new();
        if !job.statements.is_empty() {
            for _ in 0..callers {
                stores.push(Self::Postgres(Connection::open(job.port, &job.statements).await?));
            }
            return Ok(stores);
        }

        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", job.port))?;
        let mut channels = Vec::new();
        for _ in 0..GRPC_CONNECTIONS {
            channels.push(endpoint.connect().await?);
        }

        let shared = channels.iter().cycle().take(usize::try_from(callers)?);
        stores.extend(shared.cloned().map(Self::Kvstore));
        Ok(stores)
    }

    /// Stores new documents in one request.
    pub async fn insert(&mut self, rows: Vec<Row>) -> Outcome<()> {
        self.write("insert", rows).await
    }

    /// Replaces existing documents in one request.
    pub async fn replace(&mut self, rows: Vec<Row>) -> Outcome<()> {
        self.write("replace", rows).await
    }

    async fn write(&mut self, statement: &str, rows: Vec<Row>) -> Outcome<()> {
        let expected = rows.len();
        let stored = match self {
            Self::Kvstore(channel) => {
                let entries = rows.into_iter().collect();
                let request = proto::BatchPutRequest { entries, ..Default::default() };
                let mut client = KvServiceClient::new(channel.clone());
                client.batch_put(request).await?.into_inner().count as usize
            }
            Self::Postgres(connection) => {
                let members: Vec<String> =
                    rows.iter().map(|(key, text)| format!("\"{key}\":{text}")).collect();
                let object = format!("{{{}}}", members.join(","));
                connection.execute(statement, &[object.as_str()]).await?.count
            }
        };
        check_count("stored", stored, expected)
    }

    /// Stores one document, replacing any existing one.
    pub async fn put(&mut self, key: String, text: String) -> Outcome<()> {
        match self {
            Self::Kvstore(channel) => {
                let content = Some(proto::put_request::Content::Value(text));
                let request = proto::PutRequest { key, content, ..Default::default() };
                let mut client = KvServiceClient::new(channel.clone());
                client.put(request).await?;
                Ok(())
            }
            Self::Postgres(connection) => {
                let response = connection.execute("put", &[key.as_str(), text.as_str()]).await?;
                check_count("stored", response.count, 1)
            }
        }
    }

    /// Deletes existing documents in one transaction.
    pub async fn delete(&mut self, keys: Vec<String>) -> Outcome<()> {
        let expected = keys.len();
        let deleted = match self {
            Self::Kvstore(channel) => {
                let operations = keys.into_iter().map(delete_operation).collect();
                let request = proto::TxnRequest { operations, ..Default::default() };
                let mut client = KvServiceClient::new(channel.clone());
                let response = client.txn(request).await?.into_inner();
                response.results.iter().filter(|result| is_deleted(result)).count()
            }
            Self::Postgres(connection) => {
                let list = keys.join(",");
                connection.execute("delete", &[list.as_str()]).await?.count
            }
        };
        check_count("deleted", deleted, expected)
    }

    /// Returns all documents with this email address.
    pub async fn lookup(&mut self, documents: &Documents, email: &str) -> Outcome<Vec<Row>> {
        let request = proto::QueryRequest {
            prefix: documents.prefix.clone(),
            filter: vec![equal("/email", email)],
            ..Default::default()
        };
        self.select(Query { request, statement: "lookup", parameters: vec![email.into()] }).await
    }

    /// Returns the [`TOP`] newest documents whose status is `open`.
    pub async fn newest_open(&mut self, documents: &Documents) -> Outcome<Vec<Row>> {
        let request = proto::QueryRequest {
            prefix: documents.prefix.clone(),
            filter: vec![equal("/status", "open")],
            order_by: Some("/created".to_owned()),
            reverse: true,
            limit: Some(TOP),
            ..Default::default()
        };
        self.select(Query { request, statement: "top", parameters: vec!["open".into()] }).await
    }

    /// Returns the first `job.batch` entries of a queue. PostgreSQL's statement contains the limit
    /// and the direction.
    pub async fn head(&mut self, job: &Job) -> Outcome<Vec<Row>> {
        let request = proto::QueryRequest {
            prefix: job.documents.prefix.clone(),
            order_by: Some("/created".to_owned()),
            reverse: job.documents.is_descending,
            limit: Some(job.batch),
            ..Default::default()
        };
        self.select(Query { request, statement: "head", parameters: Vec::new() }).await
    }

    /// Returns the documents of a query, up to its limit.
    pub async fn select(&mut self, query: Query<'_>) -> Outcome<Vec<Row>> {
        match self {
            Self::Kvstore(channel) => {
                let response = read_pages(channel.clone(), query.request).await?;
                response.items.into_iter().map(row).collect()
            }
            Self::Postgres(connection) => {
                let parameters: Vec<&str> = query.parameters.iter().map(String::as_str).collect();
                Ok(connection.execute(query.statement, &parameters).await?.rows)
            }
        }
    }

    /// Counts the documents of a query. PostgreSQL's statement returns the count in place of a key.
    pub async fn count(&mut self, query: Query<'_>) -> Outcome<u64> {
        if let Self::Kvstore(channel) = self {
            let request = proto::QueryRequest { count_only: true, ..query.request };
            return Ok(read_pages(channel.clone(), request).await?.count);
        }

        let (count, _) = self.select(query).await?.pop().ok_or("a count returned no row")?;
        Ok(count.parse()?)
    }
}

/// Combines the pages of a query, up to its limit.
async fn read_pages(
    channel: Channel,
    mut request: proto::QueryRequest,
) -> Outcome<proto::QueryResponse> {
    let mut client = QueryServiceClient::new(channel);
    let mut combined = proto::QueryResponse::default();
    loop {
        let page = client.query(request.clone()).await?.into_inner();
        let items = u32::try_from(page.items.len())?;
        combined.count += page.count;
        combined.items.extend(page.items);

        request.limit = request.limit.map(|limit| limit.saturating_sub(items));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() || request.limit == Some(0) {
            return Ok(combined);
        }
    }
}

fn row(item: proto::Item) -> Outcome<Row> {
    match item.content {
        Some(proto::item::Content::Value(text)) => Ok((item.key, text)),
        _ => Err(format!("{} is not JSON", item.key).into()),
    }
}

/// Returns a test for a string that needs no escaping.
pub fn equal(pointer: &str, string: &str) -> proto::FieldTest {
    let test = Some(proto::field_test::Test::Equal(format!("\"{string}\"")));
    proto::FieldTest { pointer: pointer.to_owned(), test }
}

fn delete_operation(key: String) -> proto::Operation {
    proto::Operation { kind: Some(proto::operation::Kind::Delete(proto::DeleteOperation { key })) }
}

fn is_deleted(result: &proto::OperationResult) -> bool {
    matches!(&result.kind, Some(proto::operation_result::Kind::Delete(delete)) if delete.deleted)
}

fn check_count(action: &str, actual: usize, expected: usize) -> Outcome<()> {
    if actual == expected {
        return Ok(());
    }
    Err(format!("{action} {actual} documents, expected {expected}").into())
}
