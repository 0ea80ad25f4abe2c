//! `feed`: creates, lists, reads and deletes durable change feeds.

use std::cell::Cell;
use std::sync::Arc;

use kvstore_db::tasks::spawn_blocking;
use kvstore_net::Client;
use kvstore_net::proto::v1::{
    CreateFeedRequest, DeleteFeedRequest, Feed, ListFeedsRequest, ReadFeedResponse,
};
use kvstore_tools::args::{Connection, OutputArgs, RawTextArgs, period, ttl};
use kvstore_tools::changes::print_batch;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, age, size, visible};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::confirmation::{ConfirmationArgs, print_dry_run};
use super::quota::parse_size;
use super::stop::Stop;

const READ_HELP: &str = r#"Each line is a JSON object: the kind (put, deleted, expired), the key, its value and version, and the
commit time. {"kind":"commit"} ends a batch of whole transactions, and {"kind":"reset"} means: discard
your copy. A batch is acknowledged once it is written, so a reader that crashes loses what the pipe
still holds. Waits while another consumer has the feed. Press Ctrl-C to exit."#;

/// `kvstore feed`.
#[derive(clap::Subcommand)]
pub(super) enum Command {
    /// Start to keep the changes of a prefix until a consumer has acknowledged them
    Create(Create),
    /// List the feeds with their lag
    List {
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print and acknowledge a feed's changes as NDJSON
    #[command(after_help = READ_HELP)]
    Read(Read),
    /// Delete a feed with its unacknowledged changes; exit with 3 if there is no such feed
    Delete {
        /// The feed's name
        name: String,
        #[command(flatten)]
        confirmation: ConfirmationArgs,
        #[command(flatten)]
        form: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(clap::Args)]
pub(super) struct Create {
    /// The feed's name
    name: String,
    /// The prefix of the keys; "" covers all keys
    #[arg(long, value_name = "TEXT")]
    prefix: String,
    /// Keep an unacknowledged change for this time [default: 7d]
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    keep: Option<u32>,
    /// Keep this size of unacknowledged changes [default: 1GB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_bytes: Option<u64>,
    /// Deliver the current contents first, and after each reset
    #[arg(long)]
    state: bool,
    /// Let this user consume the feed, besides administrators
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Args)]
pub(super) struct Read {
    /// The feed's name
    name: String,
    /// Exit after the batch that reaches this many changes
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Time after which another consumer takes over if this one dies [default: that of a lock]
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    #[command(flatten)]
    raw: RawTextArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Create(create) => create.run(output).await,
            Self::Read(read) => read.run().await,
            Self::List { form, connection } => list(&connection.client(), &form, output).await,
            Self::Delete { name, confirmation, form, connection } => {
                delete(&connection.client(), name, &confirmation, &form, output).await
            }
        }
    }
}

impl Create {
    async fn run(self, output: &mut Output) -> Result<()> {
        let Self { name, prefix, keep, max_bytes, state, user, form, connection } = self;
        let (prefix, user) = (Some(prefix), user.unwrap_or_default());
        let request = CreateFeedRequest { name, prefix, keep, max_bytes, state, user };

        let created = connection.client().create_feed(request).await?.created;
        let text = if created { "created" } else { "already exists" };
        form.done(output, text, &json!({ "created": created }))
    }
}

impl Read {
    async fn run(self) -> Result<()> {
        let stop = Stop::after(self.limit);
        let raw_form = self.raw.form(false);
        let output = Arc::new(Mutex::new(Output::stdout()));

        // A slow reader blocks the write, which must not keep this thread from renewing the lease.
        let changes = Cell::new(0);
        let print = |batch: ReadFeedResponse| {
            changes.set(changes.get() + batch.changes.len() as u64);
            stop.count(changes.get());

            let output = Arc::clone(&output);
            let printed = spawn_blocking(move || print_batch(batch, raw_form, &mut output.lock()));
            async move { printed.await.map_err(|error| Error::Failed(error.to_string()))? }
        };
        self.connection.client().consume(&self.name, self.ttl, print, stop.requested()?).await
    }
}

async fn list(client: &Client, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let feeds = client.list_feeds(ListFeedsRequest {}).await?.feeds;
    if form.is_json() {
        return feeds.iter().try_for_each(|feed| output.json(&to_json(feed)));
    }

    let mut rows =
        vec![["NAME", "PREFIX", "LAG", "BACKLOG", "LIMITS", "STATE"].map(String::from).into()];
    rows.extend(feeds.iter().map(|feed| {
        vec![
            feed.name.clone(),
            feed.prefix.as_deref().map_or_else(|| "-".to_owned(), |prefix| format!("{prefix:?}")),
            age(feed.lag_seconds),
            size(feed.lag_bytes),
            format!("{}, {}", age(feed.keep.into()), size(feed.max_bytes)),
            describe_state(feed),
        ]
    }));
    output.table(&rows)
}

async fn delete(
    client: &Client,
    name: String,
    confirmation: &ConfirmationArgs,
    form: &OutputArgs,
    output: &mut Output,
) -> Result<()> {
    let missing = Error::not_found(format!("FEED_NOT_FOUND: there is no feed {name:?}"));
    if !confirmation.yes {
        let feeds = client.list_feeds(ListFeedsRequest {}).await?.feeds;
        let Some(feed) = feeds.iter().find(|feed| feed.name == name) else { return Err(missing) };

        let action = format!("delete the feed {name} with {} of changes", size(feed.lag_bytes));
        if confirmation.dry_run {
            return print_dry_run(&action, to_json(feed), form, output);
        }
        confirmation.confirm(&action)?;
    }

    if !client.delete_feed(DeleteFeedRequest { name }).await?.deleted {
        return Err(missing);
    }
    form.done(output, "deleted", &json!({ "deleted": true }))
}

fn describe_state(feed: &Feed) -> String {
    match (feed.stopped.as_str(), feed.lease) {
        ("", Some(_)) => "has a consumer".to_owned(),
        ("", None) => "has no consumer".to_owned(),
        (cause, _) => format!("is stopped, because {}", visible(cause, false)),
    }
}

/// Returns `doctor`'s note about a feed that has a backlog.
pub(super) fn notice(feed: &Feed) -> Option<String> {
    let (lag, backlog) = (age(feed.lag_seconds), size(feed.lag_bytes));
    (feed.lag_bytes > 0 || !feed.stopped.is_empty()).then(|| {
        format!(
            "note: the feed {} lags by {lag} and {backlog}, and {}",
            feed.name,
            describe_state(feed)
        )
    })
}

pub(super) fn to_json(feed: &Feed) -> Value {
    json!({
        "name": feed.name,
        "prefix": feed.prefix,
        "keep": feed.keep,
        "maxBytes": feed.max_bytes,
        "state": feed.state,
        "user": feed.user,
        "lagSeconds": feed.lag_seconds,
        "lagBytes": feed.lag_bytes,
        "lease": feed.lease.map(|id| id.to_string()),
        "stopped": feed.stopped,
    })
}
