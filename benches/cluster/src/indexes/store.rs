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
                connection.execute("insert", &[object.as_str()]).await?.count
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
        match self {
            Self::Kvstore(channel) => {
                let request = proto::QueryRequest {
                    prefix: documents.prefix.clone(),
                    filter: vec![equal("/email", email)],
                    ..Default::default()
                };
                query(channel.clone(), request).await
            }
            Self::Postgres(connection) => Ok(connection.execute("lookup", &[email]).await?.rows),
        }
    }

    /// Returns the [`TOP`] newest documents whose status is `open`.
    pub async fn newest_open(&mut self, documents: &Documents) -> Outcome<Vec<Row>> {
        match self {
            Self::Kvstore(channel) => {
                let request = proto::QueryRequest {
                    prefix: documents.prefix.clone(),
                    filter: vec![equal("/status", "open")],
                    order_by: Some("/created".to_owned()),
                    reverse: true,
                    limit: Some(TOP),
                    ..Default::default()
                };
                query(channel.clone(), request).await
            }
            Self::Postgres(connection) => Ok(connection.execute("top", &["open"]).await?.rows),
        }
    }

    /// Returns the first `job.batch` entries of a queue. PostgreSQL's statement contains the limit
    /// and the direction.
    pub async fn head(&mut self, job: &Job) -> Outcome<Vec<Row>> {
        match self {
            Self::Kvstore(channel) => {
                let request = proto::QueryRequest {
                    prefix: job.documents.prefix.clone(),
                    order_by: Some("/created".to_owned()),
                    reverse: job.documents.is_descending,
                    limit: Some(job.batch),
                    ..Default::default()
                };
                query(channel.clone(), request).await
            }
            Self::Postgres(connection) => Ok(connection.execute("head", &[]).await?.rows),
        }
    }
}

async fn query(channel: Channel, request: proto::QueryRequest) -> Outcome<Vec<Row>> {
    let mut client = QueryServiceClient::new(channel);
    let response = client.query(request).await?.into_inner();

    let mut rows = Vec::with_capacity(response.items.len());
    for item in response.items {
        let Some(proto::item::Content::Value(text)) = item.content else {
            return Err(format!("{} is not JSON", item.key).into());
        };
        rows.push((item.key, text));
    }
    Ok(rows)
}

/// Returns a test for a string that needs no escaping.
fn equal(pointer: &str, string: &str) -> proto::FieldTest {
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
