//! `etcd history`: prints the changes of a key as unified diffs.

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kvstore_core::types::as_text;
use kvstore_net::Client;
use kvstore_net::proto::admin::{GetKeyHistoryRequest, KeyChange};
use kvstore_tools::args::{Connection, OutputArgs};
use kvstore_tools::document::indent;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::{Notation, etcd_key};
use kvstore_tools::output::{Output, print_message, size};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use similar::TextDiff;

const HELP: &str =
    "The history reaches back to the last compaction. JSON is indented before it is compared.
With `--output json`, each line has the exact value of one revision.";

/// The highest limit that a node accepts.
const PAGE_CHANGES_MAX: u32 = 100;

/// After this time, a diff reports larger blocks as changed than necessary.
pub(super) const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// `kvstore etcd history`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct History {
    /// The key in UTF-8, where \xNN stands for any byte
    #[arg(value_parser = etcd_key())]
    key: String,
    /// Start at this revision instead of the current one
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    revision: Option<u64>,
    /// Maximum number of changes
    #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl History {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut changes = ChangeReader::new(&self);
        let Some(mut change) = changes.next().await? else {
            let key = Notation::Etcd.quoted_key(&self.key);
            let until = self.revision.map_or_default(|it| format!(" up to revision {it}"));
            let message = format!("KEY_NOT_FOUND: the history has no change of {key}{until}");
            changes.report_compaction();
            return Err(Error::Failed(message).with_code(Error::NOT_FOUND));
        };

        for _ in 0..self.limit {
            let previous = changes.next().await?;
            if self.form.is_json() {
                output.json(&to_json(&change))?;
            } else {
                output.line(&heading(&change))?;
                output.line(&difference(previous.as_ref(), &change))?;
            }
            output.finish()?;

            let Some(previous) = previous else {
                changes.report_compaction();
                return Ok(());
            };
            change = previous;
        }

        print_message(&format!("older changes follow: --revision {}", change.revision));
        Ok(())
    }
}

/// Reads changes, newest first, and holds one page at a time.
struct ChangeReader {
    client: Client,
    /// The request for the next page, if there is one.
    request: Option<GetKeyHistoryRequest>,
    page: std::vec::IntoIter<KeyChange>,
    compacted: u64,
}

impl ChangeReader {
    fn new(command: &History) -> Self {
        let mut request = GetKeyHistoryRequest::default();
        request.key.clone_from(&command.key);
        request.max_revision = command.revision.unwrap_or(0);
        // The last difference needs one more change.
        request.limit = command.limit.saturating_add(1).min(PAGE_CHANGES_MAX);

        let client = command.connection.client();
        Self { client, request: Some(request), page: Vec::new().into_iter(), compacted: 0 }
    }

    async fn next(&mut self) -> Result<Option<KeyChange>> {
        if self.page.as_slice().is_empty()
            && let Some(mut request) = self.request.take()
        {
            let page = self.client.get_key_history(request.clone()).await?;
            request.max_revision = page.next_revision;
            self.request = (page.next_revision > 0).then_some(request);
            self.page = page.changes.into_iter();
            self.compacted = page.compacted_revision;
        }
        Ok(self.page.next())
    }

    fn report_compaction(&self) {
        if self.compacted > 1 {
            print_message(&format!("the history before revision {} is compacted", self.compacted));
        }
    }
}

const fn kind(change: &KeyChange) -> &'static str {
    match change.writes {
        0 => "deleted",
        1 => "created",
        _ => "updated",
    }
}

fn heading(change: &KeyChange) -> String {
    let mut parts = vec![format!("revision {}: {}", change.revision, kind(change))];
    if change.writes > 0 {
        parts.push(size(change.value.len() as u64));
    }
    if change.lease != 0 {
        parts.push(format!("lease {}", Notation::Etcd.lease(change.lease)));
    }
    parts.join(", ")
}

/// Returns the lines that describe a change, each with its line break.
fn difference(previous: Option<&KeyChange>, change: &KeyChange) -> String {
    let before = previous.map_or(&[][..], |previous| &previous.value[..]);
    let (Some(old), Some(new)) = (comparable(before), comparable(&change.value)) else {
        let verb = if before == change.value { "is the same" } else { "is not shown" };
        return format!("(the binary value {verb}; --output json prints it)\n");
    };

    let note = match previous {
        None if change.writes > 1 => "(the previous value is compacted)\n",
        _ if change.writes > 1 && before == change.value => "(the value is the same)\n",
        _ if change.writes > 1 && old == new => "(only white space differs)\n",
        _ => "",
    };
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&*old, &*new);
    let has_final_break = old.ends_with('\n') || new.ends_with('\n');
    format!("{note}{}", diff.unified_diff().missing_newline_hint(has_final_break))
}

/// Returns the text to compare, or `None` for a binary value.
pub(super) fn comparable(value: &[u8]) -> Option<Cow<'_, str>> {
    let text = as_text(value)?;
    let is_json = serde_json::from_str::<IgnoredAny>(text).is_ok();
    Some(if is_json { indent(text).into() } else { text.into() })
}

fn to_json(change: &KeyChange) -> Value {
    let mut object =
        json!({ "revision": change.revision, "kind": kind(change), "writes": change.writes });
    match as_text(&change.value) {
        _ if change.writes == 0 => {}
        Some(text) => object["text"] = text.into(),
        None => object["raw"] = BASE64.encode(&change.value).into(),
    }
    if change.lease != 0 {
        object["lease"] = change.lease.to_string().into();
    }
    object
}
