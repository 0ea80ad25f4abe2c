//! `queue`: adds jobs, runs a command for each job, and inspects queues and their dead letters.

mod work;

use std::ffi::OsString;

use kvstore_core::text::{self, UTF_8};
use kvstore_db::router::{Name, queue_prefix};
use kvstore_net::Client;
use kvstore_net::proto::v1::{
    EnqueueOperation, Operation, ScanRequest, TxnRequest, operation, operation_result,
    scan_response,
};
use kvstore_tools::args::{Connection, OutputArgs, seconds};
use kvstore_tools::document::compact;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, count, quoted};
use serde_json::json;

use self::work::Work;

/// `kvstore queue`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Add a job to a queue and print its id
    Add(Add),
    /// Run a command for each job of a queue
    Work(Work),
    /// Count the jobs of all queues, or of one
    List {
        /// The queue's name
        queue: Option<String>,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print a queue's dead letters as NDJSON
    Dead {
        /// The queue's name
        queue: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Enqueue dead letters again; exit with 3 if an id is not among them
    Retry {
        /// The queue's name
        queue: String,
        /// The ids of the jobs
        #[arg(value_name = "ID", required_unless_present = "all")]
        ids: Vec<String>,
        /// Enqueue all dead letters of the queue again
        #[arg(long, conflicts_with = "ids")]
        all: bool,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(clap::Args)]
pub(super) struct Add {
    /// The queue's name
    queue: String,
    /// The job as JSON text; `-` reads standard input, `@FILE` a file
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Make the job due after this time: seconds, or 90s, 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    delay: Option<u32>,
    /// Deliveries after which a failed job becomes a dead letter [default: 10]
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<u32>,
    /// Time until the job returns after its first failure, which then doubles [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    backoff: Option<u32>,
    /// Idempotency key: a retry with the same id within 10 minutes adds no second job
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Add(add) => add.run(output).await,
            Self::Work(work) => work.run().await,
            Self::List { queue, form, connection } => {
                list(&connection.client(), queue.unwrap_or_default(), &form, output).await
            }
            Self::Dead { queue, connection } => dead(&connection.client(), &queue, output).await,
            Self::Retry { queue, mut ids, all, form, connection } => {
                assert_eq!(ids.is_empty(), all, "clap requires exactly one selection");
                ids.sort();
                ids.dedup();
                let wanted = ids.len() as u64;

                let retried = connection.client().retry_all_dead_jobs(queue, ids).await?;
                let text = format!("enqueued {} again", count(retried, "job", "jobs"));
                form.done(output, &text, &json!({ "retried": retried }))?;
                if retried < wanted {
                    let missing = count(wanted - retried, "id is", "ids are");
                    return Err(Error::not_found(format!("{missing} not among the dead letters")));
                }
                Ok(())
            }
        }
    }
}

impl Add {
    async fn run(self, output: &mut Output) -> Result<()> {
        let Self { queue, value, delay, max_deliveries, backoff, request_id, form, connection } =
            self;
        let bytes = super::kv::value(value)?;
        let value = text::decode(&bytes, UTF_8)
            .map_err(|error| Error::Failed(format!("the job, {error}; save it as UTF-8")))?;

        let (value, delay) = (value.into_owned(), delay.unwrap_or(0));
        let job = EnqueueOperation { queue, value, delay, max_deliveries, backoff };
        let operations = vec![Operation { kind: Some(operation::Kind::Enqueue(job)) }];
        let request = TxnRequest { operations, request_id, ..TxnRequest::default() };

        match connection.client().txn(request).await?.results.pop().and_then(|it| it.kind) {
            Some(operation_result::Kind::Enqueue(job)) => {
                form.done(output, &job.id, &json!({ "id": job.id }))
            }
            _ => Err(Error::Failed("the node returned no id for the job".to_owned())),
        }
    }
}

async fn list(
    client: &Client,
    queue: String,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let queues = client.list_all_queues(queue).await?;
    if form.is_json() {
        return queues.iter().try_for_each(|it| {
            output.json(&json!({
                "name": it.name,
                "due": it.due,
                "claimed": it.claimed,
                "delayed": it.delayed,
                "dead": it.dead,
                "oldestDueSeconds": it.oldest_due_seconds,
            }))
        });
    }

    let heading = ["NAME", "DUE", "CLAIMED", "DELAYED", "DEAD", "OLDEST DUE"];
    let mut rows = vec![heading.map(String::from).into()];
    rows.extend(queues.into_iter().map(|it| {
        let counts = [it.due, it.claimed, it.delayed, it.dead].map(|number| number.to_string());
        let oldest = if it.due == 0 { "-".to_owned() } else { age(it.oldest_due_seconds) };
        [it.name].into_iter().chain(counts).chain([oldest]).collect()
    }));
    output.table(&rows)
}

/// Prints each dead letter's id and key, with its stored document as `job`.
async fn dead(client: &Client, queue: &str, output: &mut Output) -> Result<()> {
    let queue =
        Name::new(queue, "queue").map_err(|error| Error::Usage(error.message().to_owned()))?;
    let prefix = Some(queue_prefix(&queue) + "dead/");

    let mut scan = client.scan(ScanRequest { prefix, ..ScanRequest::default() });
    while let Some(item) = scan.next().await? {
        let id = quoted(item.key.rsplit('-').next().unwrap_or_default());
        let job = match &item.content {
            Some(scan_response::Content::Value(text)) => compact(text),
            _ => "null".into(),
        };
        output.line(&format!(r#"{{"id":{id},"key":{},"job":{job}}}"#, quoted(&item.key)))?;
    }
    Ok(())
}
