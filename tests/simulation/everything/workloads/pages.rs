//! Pagination without a snapshot returns keys in order, and neither skips nor repeats a key that exists
//! throughout. Each page is read at a random node, while other keys of the range are created and deleted.

use futures::future::join;
use kvstore_net::proto::v1::{DeleteRequest, RangeRequest};

use super::super::client::Client;
use super::requests::{batch, keys, put};
use super::{Profile, Step, Workload};

const PREFIX: &str = "page/";

pub(super) struct Pages;

/// Overwrites one of the `stable` keys, or creates or deletes the key that follows it.
async fn change_one(client: &Client<'_>, stable: &[String]) {
    let world = client.world;
    let key = world.pick(stable);
    let neighbor = format!("{key}+");

    // The checks hold whether or not the write is applied.
    match world.random(0..3) {
        0 => _ = client.send(put(&key, world.unique())).await,
        1 => _ = client.send(put(&neighbor, world.unique())).await,
        _ => _ = client.send(DeleteRequest { key: neighbor, ..DeleteRequest::default() }).await,
    }
}

impl Workload for Pages {
    fn profile(&self) -> Profile {
        Profile { clients: 1, think_ms: 3_000, required: &["pages"] }
    }

    fn step<'a>(&'a self, client: &'a Client<'_>) -> Step<'a> {
        Box::pin(async move {
            let world = client.world;
            let stable = keys(PREFIX, 6);
            if !world.events().contains_key("pages") {
                client.send_until_ok(batch(&stable, 0, Some(world.request_id()))).await?;
            }

            let mut request = RangeRequest {
                prefix: Some(PREFIX.to_owned()),
                limit: Some(world.random(2..5)),
                reverse: world.one_in(2),
                ..RangeRequest::default()
            };
            let mut found: Vec<String> = Vec::new();
            loop {
                let read = client.send_until_ok(request.clone());
                let page = join(read, change_one(client, &stable)).await.0?;
                found.extend(page.items.into_iter().map(|item| world.observe(item).0));

                if !found.is_sorted_by(|a, b| if request.reverse { a > b } else { a < b }) {
                    return Err(format!("pagination repeats or reorders keys: {found:?}"));
                }
                if page.next_page_token.is_empty() {
                    break;
                }
                request.page_token = page.next_page_token;
            }

            if let Some(key) = stable.iter().find(|key| !found.contains(key)) {
                return Err(format!("pagination skips {key}: {found:?}"));
            }
            world.count("pages");
            Ok(())
        })
    }
}
