//! Prints the items of `kvstore scan`, `ls` and `range`.

use futures::future::LocalBoxFuture;
use kvstore_net::Client;
use kvstore_net::proto::v1::{QueryResponse, ScanRequest};
use serde_json::json;

use crate::error::Result;
use crate::notation::Notation;
use crate::output::{Content, Item, Output, RawForm};
use crate::table::CsvExport;

/// Formats an item as one line.
#[derive(Clone, Copy)]
pub struct LineFormat {
    pub is_json: bool,
    pub raw_form: RawForm,
}

impl LineFormat {
    fn line(self, item: &Item, notation: Notation) -> String {
        if self.is_json {
            item.to_json_with(self.raw_form)
        } else {
            notation.item(item, self.raw_form)
        }
    }
}

/// The format of an [`Export`].
pub enum ExportFormat {
    Lines(LineFormat),
    Csv(CsvExport),
}

/// Prints items as text, NDJSON or CSV.
pub struct Export {
    format: ExportFormat,
    /// True once an item has been printed.
    pub has_items: bool,
    /// True once an item other than an empty object has been printed.
    pub has_content: bool,
}

impl Export {
    pub const fn new(format: ExportFormat) -> Self {
        Self { format, has_items: false, has_content: false }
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
        match &mut self.format {
            ExportFormat::Lines(format) => output.line(&format.line(item, output.notation)),
            ExportFormat::Csv(table) => table.push(item, output),
        }
    }

    /// Prints any buffered items.
    pub fn finish(self, output: &mut Output) -> Result<()> {
        if let ExportFormat::Csv(table) = self.format {
            table.finish(output)?;
        }
        output.finish()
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
    format: LineFormat,
    notation: Notation,
) -> Vec<String> {
    let has_folders = !folders.is_empty();
    let items = items.map(|item| (format.line(&item, notation), item.key));
    let folders = folders.into_iter().map(|key| {
        let line = if format.is_json {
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
