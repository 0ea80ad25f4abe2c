//! Edits and filters JSON documents, either in the server or in the client with `serde_json`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::Channel;

use super::Load;
use crate::Outcome;
use crate::proto::kvstore::v1::{self as kvstore, kv_service_client::KvServiceClient};

type Client = KvServiceClient<Channel>;

const WRITERS: usize = 4;
const PATCHED_KEY: &str = "document";
const PATCHED_BYTES: usize = 100_000;

const FILTERED_DOCUMENTS: usize = 10_000;
const FILTERED_BYTES: usize = 1_000;

/// The filter selects one of this many equally large teams.
const TEAMS: usize = 100;

/// Where the JSON is parsed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Location {
    Client,
    Server,
}

/// Returns a document of about `bytes` bytes. `team` comes last, so a reader cannot stop early.
fn document(bytes: usize, team: usize) -> String {
    let order = |id: usize| {
        let note = "Leave the parcel with the neighbor at number 12.";
        json!({"id": 100_000 + id, "note": note, "paid": true, "total": 125.75})
    };
    let orders: Vec<Value> = (0..bytes / (order(0).to_string().len() + 1)).map(order).collect();
    json!({"orders": orders, "team": team}).to_string()
}

fn put(text: String, if_version: Option<u64>) -> kvstore::PutRequest {
    let content = Some(kvstore::put_request::Content::Value(text));
    kvstore::PutRequest { key: PATCHED_KEY.to_owned(), content, if_version, ..Default::default() }
}

/// Starts writers that each set their own field of one document.
pub(super) async fn patch(location: Location, nodes: &[Channel]) -> Outcome<Load> {
    Client::new(nodes[0].clone()).put(put(document(PATCHED_BYTES, 0), None)).await?;
    let mut load = Load::default();
    for (writer, node) in nodes.iter().cycle().take(WRITERS).enumerate() {
        let (mut client, completed) = (Client::new(node.clone()), Arc::clone(&load.completed));
        let field = format!("writer{writer}");
        load.workers.spawn(async move {
            loop {
                let value = completed.load(Ordering::Relaxed);
                match location {
                    Location::Client => edit_in_client(&mut client, &field, value).await?,
                    Location::Server => edit_in_server(&mut client, &field, value).await?,
                }
                completed.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    Ok(load)
}

async fn edit_in_server(client: &mut Client, field: &str, value: u64) -> Outcome<()> {
    let patch = Some(kvstore::patch_request::Patch::Merge(json!({field: value}).to_string()));
    let key = PATCHED_KEY.to_owned();
    client.patch(kvstore::PatchRequest { key, patch, ..Default::default() }).await?;
    Ok(())
}

async fn edit_in_client(client: &mut Client, field: &str, value: u64) -> Outcome<()> {
    loop {
        let request = kvstore::GetRequest { key: PATCHED_KEY.to_owned(), ..Default::default() };
        let stored = client.get(request).await?.into_inner();
        let Some(kvstore::get_response::Content::Value(text)) = stored.content else {
            return Err("the document is not JSON".into());
        };
        let mut document: Value = serde_json::from_str(&text)?;
        document[field] = value.into();
        match client.put(put(serde_json::to_string(&document)?, Some(stored.version))).await {
            Ok(_) => return Ok(()),
            Err(status) if status.code() == Code::Aborted => {}
            Err(status) => return Err(status.into()),
        }
    }
}

/// Starts one reader that repeatedly finds the documents of one team.
pub(super) async fn filter(location: Location, nodes: &[Channel]) -> Outcome<Load> {
    let mut client = Client::new(nodes[0].clone());
    for batch in 0..FILTERED_DOCUMENTS / TEAMS {
        let entry = |team| (format!("user/{batch}/{team}"), document(FILTERED_BYTES, team));
        let entries = (0..TEAMS).map(entry).collect();
        client.batch_put(kvstore::BatchPutRequest { entries, ..Default::default() }).await?;
    }
    let mut load = Load::default();
    let completed = Arc::clone(&load.completed);
    load.workers.spawn(async move {
        loop {
            let (found, expected) =
                (find(&mut client, location).await?, FILTERED_DOCUMENTS / TEAMS);
            if found != expected {
                return Err(format!("found {found} documents, expected {expected}").into());
            }
            completed.fetch_add(1, Ordering::Relaxed);
        }
    });
    Ok(load)
}

/// Reads and parses the documents of team 0. Returns their number.
async fn find(client: &mut Client, location: Location) -> Outcome<usize> {
    let mut request = kvstore::RangeRequest::default();
    if let Location::Server = location {
        let test = Some(kvstore::field_test::Test::Equal("0".to_owned()));
        request.filter.push(kvstore::FieldTest { pointer: "/team".to_owned(), test });
    }
    let mut found = 0;
    loop {
        let page = client.range(request.clone()).await?.into_inner();
        for item in page.items {
            if let Some(kvstore::item::Content::Value(text)) = item.content {
                found += usize::from(serde_json::from_str::<Value>(&text)?["team"] == 0);
            }
        }
        if page.next_page_token.is_empty() {
            return Ok(found);
        }
        request.page_token = page.next_page_token;
    }
}
