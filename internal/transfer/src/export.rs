//! Prints the items of `kvstore scan`, `ls` and `range`.

use futures::future::LocalBoxFuture;
use serde_json::json;

use crate::error::Result;
use crate::net::Client;
use crate::notation::Notation;
use crate::output::{Content, Item, Output};
use crate::proto::v1::{QueryResponse, ScanRequest};

/// Prints items as text or NDJSON, one per line.
pub struct Export {
    is_text: bool,
    /// True once an item has been printed.
    pub has_items: bool,
    /// True once an item other than an empty object has been printed.
    pub has_content: bool,
}

impl Export {
    pub const fn new(is_text: bool) -> Self {
        Self { is_text, has_items: false, has_content: false }
    }

    /// Prints all items of a scan.
    pub fn scan<'a>(
        &'a mut self,
        client: &'a Client,
        request: ScanRequest,
        output: &'a mut Output,
    ) -> LocalBoxFuture<'a, Result<()>> {
        // The next match may be far away, so show each match at once.
        let flushes = !request.filter.is_empty() && Output::is_terminal();

        Box::pin(async move {
            let mut items = client.scan(request);
            while let Some(item) = items.next().await? {
                self.print(&Item::from(item), output)?;
                if flushes {
                    output.finish()?;
                }
            }
            Ok(())
        })
    }

    /// Prints the items of a query's page.
    pub fn page(&mut self, page: QueryResponse, output: &mut Output) -> Result<()> {
        for item in page.items {
            self.print(&Item::from(item), output)?;
        }
        output.finish()
    }

    /// Prints one item.
    pub fn print(&mut self, item: &Item, output: &mut Output) -> Result<()> {
        self.has_items = true;
        self.has_content = self.has_content || !is_empty_object(item);
        output.line(&if self.is_text { output.notation.item(item) } else { item.to_json() })
    }
}

fn is_empty_object(item: &Item) -> bool {
    matches!(&item.content, Some(Content::Json(text)) if text == "{}")
}

/// Formats the items and folders of a page as one line each. Folders are merged in key order.
pub fn page_lines(
    items: &mut dyn Iterator<Item = Item>,
    folders: Vec<String>,
    reverse: bool,
    is_json: bool,
    notation: Notation,
) -> Vec<String> {
    let has_folders = !folders.is_empty();
    let items =
        items.map(|item| (if is_json { item.to_json() } else { notation.item(&item) }, item.key));
    let folders = folders.into_iter().map(|key| {
        let line = if is_json {
            json!({ "prefix": key }).to_string()
        } else {
            notation.key(&key).into_owned()
        };
        (line, key)
    });

    let mut lines: Vec<_> = items.chain(folders).collect();
    // Without folders, the items are already in order, which may be the order of a field.
    if has_folders {
        lines.sort_by(|(_, a), (_, b)| if reverse { b.cmp(a) } else { a.cmp(b) });
    }
    lines.into_iter().map(|(line, _)| line).collect()
}
