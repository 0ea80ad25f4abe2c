//! `txn`: checks conditions and updates several keys atomically.

mod changes;

use std::io::{self, Read as _};

use kvstore_core::text::{self, UTF_8};
use kvstore_net::Client;
use kvstore_net::proto::v1::{
    Condition, GetRequest, Operation, OperationResult, PatchResponse, PutResponse, TouchResponse,
    TxnRequest, TxnResponse, condition, operation_result,
};
use kvstore_tools::args::{CommentArgs, Connection, OutputArgs};
use kvstore_tools::document::compact;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Content, Item, Output, print_message};

use self::changes::Changes;

/// Maximum size of a transaction read from standard input. No node accepts a larger one.
const REQUEST_BYTES_MAX: u64 = 1 << 30;

/// Maximum number of failed conditions for which the current value is read to explain the failure.
const EXPLAINED_MAX: usize = 3;

const HELP: &str = r#"Examples:
  kvstore txn --if-absent lock --put 'lock={"by": "me"}' --ttl 30s --else-get lock
  kvstore txn --if-version account/1=7 --put account/1=20 --put account/2=80
  kvstore txn --add visits=1 --add-ttl 1m
  kvstore txn --if-field 'job/1=state=new' --merge 'job/1={"state": "running"}'
  kvstore txn - < transaction.json        (a TxnRequest, as for POST /api/v1/txn)

For keys that contain "=", pass the transaction as JSON on standard input.
Exits with 1 if a condition does not hold."#;

/// `kvstore txn`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Txn {
    /// `-` reads the whole transaction as JSON from standard input
    #[arg(value_parser = ["-"], conflicts_with_all = ["changes"])]
    input: Option<String>,
    #[command(flatten)]
    changes: Changes,
    /// Idempotency key: a retry with the same id within 10 minutes is not applied again
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    history: CommentArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Txn {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let mut request = match self.input {
            Some(_) => read(io::stdin().lock())?,
            None => self.changes.into_request(),
        };
        if request.operations.is_empty() && request.otherwise.is_empty() {
            let message =
                "the transaction does nothing; specify an operation such as --put or --get";
            return Err(Error::Usage(message.to_owned()));
        }
        request.request_id = self.request_id.or(request.request_id);
        request.comment = self.history.comment.or(request.comment);

        let client = self.connection.client();
        let response = client.txn(request.clone()).await?;
        let succeeded = response.succeeded;

        if self.form.is_json() {
            output.line(&to_json(response))?;
        } else {
            let done = if succeeded { request.operations } else { request.otherwise };
            for (operation, result) in done.into_iter().zip(response.results) {
                output.line(&to_text(&operation, result))?;
            }

            let failed = response
                .failed_conditions
                .iter()
                .filter_map(|position| request.conditions.get(*position as usize));
            for (count, condition) in failed.enumerate() {
                let cause = if count < EXPLAINED_MAX {
                    hidden_difference(&client, condition).await
                } else {
                    None
                };
                let (key, cause) =
                    (&condition.key, cause.map_or_default(|cause| format!(": {cause}")));
                print_message(&format!("the condition on key {key:?} does not hold{cause}"));
            }
        }

        if succeeded { Ok(()) } else { Err(Error::AlreadyReported) }
    }
}

/// Explains a failed value condition if the key's current value only looks like the expected one.
/// The value is read after the transaction, and a failure of that read is ignored.
async fn hidden_difference(client: &Client, condition: &Condition) -> Option<String> {
    let Some(condition::Test::Value(expected)) = &condition.test else { return None };
    let request = GetRequest { key: condition.key.clone(), ..GetRequest::default() };
    let difference = match Item::from(client.get(request).await.ok()??).content? {
        Content::Json(text) if text == *expected => return None,
        Content::Json(text) if text.trim_end_matches(['\r', '\n']) == expected => {
            "has a trailing newline"
        }
        Content::Json(text) if compact(&text) == compact(expected) => "differs only in white space",
        Content::Raw(bytes) if bytes[..] == *expected.as_bytes() => "was stored as raw bytes",
        _ => return None,
    };
    Some(format!(
        "the current value {difference}, and --if-value compares JSON text byte for byte; consider --if-version"
    ))
}

fn read(input: impl io::Read) -> Result<TxnRequest> {
    let mut bytes = Vec::new();
    let read = input.take(REQUEST_BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(|error| Error::Failed(format!("cannot read standard input: {error}")))?;
    let text = text::decode(&bytes, UTF_8)
        .map_err(|error| Error::Failed(format!("standard input, {error}; save it as UTF-8")))?;
    kvstore_api::parse_txn(text.as_bytes()).map_err(|error| {
        Error::Failed(format!("standard input is not a valid JSON transaction: {error}"))
    })
}

/// Formats a result for display: the key, a tab, and the effect.
fn to_text(operation: &Operation, result: OperationResult) -> String {
    let key = operation.key().unwrap_or_default();
    let absent = Item { key: key.to_owned(), content: None, version: 0, ttl: None, lease: None };
    let shown = absent.to_text();
    match result.kind {
        Some(
            operation_result::Kind::Put(PutResponse { version })
            | operation_result::Kind::Patch(PatchResponse { version })
            | operation_result::Kind::Touch(TouchResponse { version }),
        ) => format!("{shown}\tversion {version}"),
        Some(operation_result::Kind::Delete(deleted)) => {
            format!("{shown}\t{}", if deleted.deleted { "deleted" } else { "was absent" })
        }
        Some(operation_result::Kind::Add(added)) => format!("{shown}\t{}", added.sum),
        Some(operation_result::Kind::Get(got)) => got
            .item
            .map_or_else(|| format!("{shown}\tis absent"), |item| Item::from(item).to_text()),
        Some(operation_result::Kind::Enqueue(job)) => format!("{shown}\tjob {}", job.id),
        Some(operation_result::Kind::Finish(_)) => format!("{shown}\tfinished"),
        None => shown,
    }
}

/// Formats the response as one JSON object, with documents as in `kvstore get --output json`.
fn to_json(response: TxnResponse) -> String {
    let results = response.results.into_iter().map(|result| match result.kind {
        Some(
            operation_result::Kind::Put(PutResponse { version })
            | operation_result::Kind::Patch(PatchResponse { version })
            | operation_result::Kind::Touch(TouchResponse { version }),
        ) => format!("{{\"version\":{version}}}"),
        Some(operation_result::Kind::Delete(it)) => format!("{{\"deleted\":{}}}", it.deleted),
        Some(operation_result::Kind::Add(added)) => {
            format!("{{\"sum\":{},\"version\":{}}}", added.sum, added.version)
        }
        Some(operation_result::Kind::Get(got)) => {
            got.item.map_or_else(|| "null".to_owned(), |item| Item::from(item).to_json())
        }
        Some(operation_result::Kind::Enqueue(job)) => format!("{{\"id\":\"{}\"}}", job.id),
        Some(operation_result::Kind::Finish(_)) => "{}".to_owned(),
        None => "null".to_owned(),
    });
    let results: Vec<String> = results.collect();
    format!(
        "{{\"succeeded\":{},\"failedConditions\":{:?},\"results\":[{}]}}",
        response.succeeded,
        response.failed_conditions,
        results.join(",")
    )
}
