//! `delete` removes one key, several keys, or all keys of a range.

use futures::{StreamExt as _, stream};
use kvstore_net::Client;
use kvstore_net::proto::v1::{DeleteRangeRequest, DeleteRequest, ScanRequest};
use kvstore_tools::args::{CommentArgs, Connection, OutputArgs};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Output, count};
use serde_json::json;

use super::confirmation::{ConfirmationArgs, Preview, print_dry_run};

/// Maximum deletes in flight.
const DELETES_MAX: usize = 64;

const HELP: &str = "Examples:
  kvstore delete user/1 user/2
  kvstore delete --prefix user/           (asks first)
  kvstore delete --prefix user/ --yes
  kvstore delete --start log/2024 --end log/2025
  kvstore delete --prefix log/ --end log/2025
  kvstore delete --all --start m          (every key from m to the end of the store)

A range is deleted in small batches, not atomically. A key that is written just as the deletion
starts may be deleted too; later writes are kept.
A range needs --prefix, or both --start and --end, or --all. The bounds are whole keys.
An empty --prefix, --start or --end is rejected, because it is usually an unset shell variable.";

/// The options that select a range.
const RANGE: [&str; 4] = ["prefix", "start", "end", "all"];

/// `kvstore delete`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Delete {
    /// Keys to delete
    #[arg(value_name = "KEY", required_unless_present_any = RANGE, conflicts_with_all = RANGE)]
    keys: Vec<String>,
    /// Delete all keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Start of the range to delete (inclusive), as a whole key
    #[arg(long, value_name = "KEY")]
    start: Option<String>,
    /// End of the range to delete (exclusive), as a whole key
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Delete every key, or every key from --start or before --end
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    #[command(flatten)]
    confirmation: ConfirmationArgs,
    /// Delete only if the key has this version
    #[arg(long, value_name = "VERSION", conflicts_with_all = RANGE)]
    if_version: Option<u64>,
    /// Idempotency key: a retry with the same id within 10 minutes returns the original result
    #[arg(long, value_name = "ID", conflicts_with_all = RANGE)]
    request_id: Option<String>,
    #[command(flatten)]
    history: CommentArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

/// How many keys were deleted, and how many did not exist.
#[derive(Default)]
struct DeleteCounts {
    there: u64,
    missing: u64,
}

impl Delete {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        self.check_bounds(output.notation)?;

        let client = self.connection.client();
        if self.confirmation.dry_run {
            let (action, preview) = self.preview(&client, output.notation).await?;
            let object = json!({ "count": preview.found, "complete": preview.is_complete });
            return print_dry_run(&action, object, &self.form, output);
        }

        let deleted = match self.keys.len() {
            0 => self.range(&client, output.notation).await?,
            1 => return self.one(&client, output).await,
            _ if self.if_version.is_some() || self.request_id.is_some() => {
                let message = "--if-version and --request-id can only be used for one key";
                return Err(Error::Usage(message.to_owned()));
            }
            _ => delete_each(&client, &self.keys, &self.history).await?,
        };
        let missing = match deleted.missing {
            0 => String::new(),
            missing => format!("; {} not there", count(missing, "key was", "keys were")),
        };
        let said = format!("deleted {}{missing}", count(deleted.there, "key", "keys"));
        self.form.done(output, &said, &json!({ "count": deleted.there }))
    }

    /// Rejects bounds that would delete more than they seem to. The server has the same rules, but a
    /// preview is only a scan, and a node of release 0.7.0 does not have them.
    fn check_bounds(&self, notation: Notation) -> Result<()> {
        let quoted = |key: &str| notation.quoted_key(key);

        if let Some(prefix) = &self.prefix {
            for (option, bound) in [("--start", &self.start), ("--end", &self.end)] {
                if let Some(bound) = bound.as_ref().filter(|it| !it.starts_with(prefix)) {
                    return Err(Error::Usage(format!(
                        "{option} {} does not start with the prefix {}; a bound is a whole key, such as {option} {}",
                        quoted(bound),
                        quoted(prefix),
                        quoted(&format!("{prefix}{bound}"))
                    )));
                }
            }
            return Ok(());
        }

        Err(Error::Usage(match (&self.start, &self.end, self.all) {
            (Some(start), None, false) => format!(
                "this would delete every key from {} to the end of the store; add --end or --prefix, or confirm with --all",
                quoted(start)
            ),
            (None, Some(end), false) => format!(
                "this would delete every key of the store before {}; add --start or --prefix, or confirm with --all",
                quoted(end)
            ),
            (Some(_), Some(_), true) => {
                "--all would have no effect: --start and --end already limit the range".to_owned()
            }
            _ => return Ok(()),
        }))
    }

    async fn one(self, client: &Client, output: &mut Output) -> Result<()> {
        let Self { keys, if_version, request_id, history, form, .. } = self;
        let key = keys.into_iter().next().unwrap_or_default();
        let request = DeleteRequest { key, if_version, request_id, comment: history.comment };
        let deleted = client.delete(request).await?.deleted;
        let said = if deleted { "deleted" } else { "there was no such key" };
        form.done(output, said, &json!({ "deleted": deleted }))
    }

    async fn range(&self, client: &Client, notation: Notation) -> Result<DeleteCounts> {
        if !self.confirmation.yes {
            self.confirmation.require_terminal("delete a range")?;
            let (action, preview) = self.preview(client, notation).await?;
            if !preview.is_empty() {
                self.confirmation.confirm(&action)?;
            }
        }

        let range = DeleteRangeRequest {
            start_key: self.start.clone().unwrap_or_default(),
            end_key: self.end.clone().unwrap_or_default(),
            prefix: self.prefix.clone(),
            all: self.all,
            comment: self.history.comment.clone(),
        };
        Ok(DeleteCounts { there: client.delete_range(range).await?, missing: 0 })
    }

    async fn preview(&self, client: &Client, notation: Notation) -> Result<(String, Preview<u64>)> {
        let range = ScanRequest {
            start_key: self.start.clone().unwrap_or_default(),
            end_key: self.end.clone().unwrap_or_default(),
            prefix: self.prefix.clone(),
            ..ScanRequest::default()
        };
        let preview = Preview::of_keys(client, range).await?;

        let which = match (&self.prefix, &self.start, &self.end) {
            (Some(prefix), None, None) => {
                format!(" that begin with {}", notation.quoted_key(prefix))
            }
            _ => String::new(),
        };
        Ok((format!("delete {}{which}", preview.amount(preview.found, "key", "keys")), preview))
    }
}

/// Deletes `keys` concurrently, stopping at the first failure.
async fn delete_each(
    client: &Client,
    keys: &[String],
    history: &CommentArgs,
) -> Result<DeleteCounts> {
    let (mut deleted, mut failure) = (DeleteCounts::default(), None);
    let delete = |key: &String| {
        let comment = history.comment.clone();
        let request = DeleteRequest { key: key.clone(), comment, ..DeleteRequest::default() };
        async move { client.delete(request).await.map(|answer| answer.deleted) }
    };
    let mut answers = stream::iter(keys.iter().map(delete)).buffer_unordered(DELETES_MAX);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(true) => deleted.there += 1,
            Ok(false) => deleted.missing += 1,
            Err(first) => {
                failure = Some(first);
                break;
            }
        }
    }
    let Some(mut failure) = failure else { return Ok(deleted) };
    let before = count(deleted.there, "key was", "keys were");
    failure.message = format!("{}; at least {before} deleted before the error", failure.message);
    Err(failure.into())
}
