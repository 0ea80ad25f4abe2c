//! `put` and `get`: store and read one key.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use kvstore_api::etcd_value;
use kvstore_core::text::{self, UTF_8};
use kvstore_core::types::Value;
use kvstore_net::Client;
use kvstore_net::proto::v1::{GetRequest, PutRequest, put_request};
use kvstore_tools::args::{CommentArgs, Connection, ConsistencyArgs, OutputArgs, lease_id, ttl};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::Notation;
use kvstore_tools::output::{Content, Item, Output};
use serde_json::json;

use super::filter::field;
use super::key_history::{item_at, past_item, point_in_time};

/// Maximum size of a value read from a file or pipe. No node can be configured to accept more.
const VALUE_BYTES_MAX: u64 = 64 << 20;

const PUT_HELP: &str = r#"Examples:
  kvstore put user/1 '{"name": "John"}'
  kvstore put greeting '"hello"'          (a JSON string needs its own quotes)
  kvstore put settings @app.yml --raw     (any text or bytes)
  jq -c .config app.json | kvstore put config - --ttl 1h
  kvstore put lock '"me"' --if-version 0  (only if it is absent)"#;

/// `kvstore put`.
#[derive(clap::Args)]
#[command(after_help = PUT_HELP)]
pub(super) struct Put {
    /// The key
    key: String,
    /// JSON text, stored byte for byte; `-` reads standard input, `@FILE` a file
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Expire the key after this time, in seconds or as 90s, 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u32>,
    /// Keep the key's current TTL or lease; fails if the key does not exist
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    keep_ttl: bool,
    /// Attach the key to this lease, so that it is deleted when the lease ends
    #[arg(long, value_name = "ID", value_parser = lease_id, conflicts_with = "ttl")]
    lease: Option<u64>,
    /// Store only if the key has this version; 0 means that it must not exist
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Store only if the key exists
    #[arg(long, conflicts_with = "if_version")]
    if_exists: bool,
    /// Idempotency key: a retry with the same id within 10 minutes is not applied again
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Store arbitrary bytes instead of JSON text
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    history: CommentArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Put {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let bytes = value(self.value)?;
        let content = if self.raw {
            put_request::Content::Raw(bytes.into())
        } else if output.notation == Notation::Etcd {
            match etcd_value(bytes.into()) {
                Value::Json(json) => put_request::Content::Value(
                    String::from_utf8(json.into()).expect("JSON is valid UTF-8"),
                ),
                Value::Raw(bytes) => put_request::Content::Raw(bytes),
            }
        } else {
            let text = text::decode(&bytes, UTF_8).map_err(|error| {
                Error::Failed(format!(
                    "INVALID_JSON: the value, {error}; save it as UTF-8, or store arbitrary bytes with --raw"
                ))
            })?;
            put_request::Content::Value(text.into_owned())
        };
        let request = PutRequest {
            key: self.key,
            content: Some(content),
            ttl: self.ttl,
            keep_ttl: self.keep_ttl,
            lease: self.lease,
            if_version: self.if_version,
            if_exists: self.if_exists,
            request_id: self.request_id,
            comment: self.history.comment,
        };
        let stored = self.connection.client().put(request).await.map_err(with_hint)?;
        print_version(stored.version, &self.form, output)
    }
}

/// Prints a key's version after a write.
pub(super) fn print_version(version: u64, form: &OutputArgs, output: &mut Output) -> Result<()> {
    form.done(output, &format!("version {version}"), &json!({ "version": version }))
}

/// Replaces the API-oriented advice in an `INVALID_JSON` error with advice for the command line.
fn with_hint(mut failure: kvstore_net::Failure) -> Error {
    if failure.reason == "INVALID_JSON" {
        let why = failure.message.split("; a value ").next().unwrap_or_default();
        failure.message = format!(r#"{why}; write text as '"hello"', or store bytes with --raw"#);
    }
    failure.into()
}

/// Resolves a value argument: `-` is standard input, `@FILE` is a file, and anything else is
/// literal.
pub(super) fn value(argument: OsString) -> Result<Vec<u8>> {
    if argument == "-" {
        return bounded(io::stdin().lock(), "standard input");
    }
    let Some(name) = argument.as_bytes().strip_prefix(b"@") else {
        return Ok(argument.into_vec());
    };
    let path = Path::new(std::ffi::OsStr::from_bytes(name));
    let shown = path.display().to_string();
    let file =
        File::open(path).map_err(|error| Error::Failed(format!("cannot read {shown}: {error}")))?;
    bounded(file, &shown)
}

fn bounded(reader: impl Read, name: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = reader.take(VALUE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| Error::Failed(format!("cannot read {name}: {error}")))?;
    if bytes.len() as u64 > VALUE_BYTES_MAX {
        let message = format!(
            "{name} holds more than {VALUE_BYTES_MAX} bytes; no node accepts a larger value"
        );
        return Err(Error::Failed(message));
    }
    Ok(bytes)
}

/// `kvstore get`.
#[derive(clap::Args)]
pub(super) struct Get {
    /// The key
    key: String,
    /// Print only this part of the document, such as /address/city or address.city
    #[arg(long, value_name = "FIELD", value_parser = field)]
    pointer: Option<String>,
    /// Print this past version; `kvstore history show` lists the versions
    #[arg(long, value_name = "VERSION", conflicts_with = "consistency")]
    version: Option<u64>,
    /// Print the value at this time, such as 2026-12-28T09:41:00Z or '5m ago'; needs a history policy
    #[arg(long, value_name = "TIME", value_parser = point_in_time, conflicts_with_all = ["consistency", "version"])]
    at: Option<u64>,
    #[command(flatten)]
    reading: ConsistencyArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Get {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let client = self.connection.client();
        let pointer = self.pointer.as_deref();
        let item = match (self.version, self.at) {
            (Some(version), _) => past_item(&client, &self.key, version, pointer).await?,
            (_, Some(time_ms)) => item_at(&client, &self.key, time_ms, pointer).await?,
            _ => self.current_item(&client, output.notation).await?,
        };

        if self.form.is_json() {
            return output.line(&item.to_json());
        }
        match &item.content {
            Some(Content::Json(text)) => output.data(text.as_bytes())?,
            Some(Content::Raw(bytes)) => output.data(bytes)?,
            None => {}
        }
        // On a terminal, end the line so that the prompt starts on a new one. A pipe gets only the
        // value.
        if Output::is_terminal() { output.line("") } else { Ok(()) }
    }

    async fn current_item(&self, client: &Client, notation: Notation) -> Result<Item> {
        let consistency = self.reading.consistency();
        let request =
            GetRequest { key: self.key.clone(), consistency, pointer: self.pointer.clone() };
        let found = client.get(request).await?;
        found.map(Item::from).ok_or_else(|| {
            Error::KeyNotFound(match notation {
                Notation::Native => self.key.clone(),
                Notation::Etcd => Notation::Etcd.key(&self.key).into_owned(),
            })
        })
    }
}
