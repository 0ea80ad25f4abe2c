//! `touch` and `patch`: change a key without sending its whole value.

use std::collections::BTreeMap;
use std::ffi::OsString;

use kvstore_core::text::{self, UTF_8};
use kvstore_net::proto::v1::{PatchRequest, TouchRequest, patch_request};
use kvstore_tools::args::{CommentArgs, Connection, OutputArgs, ttl};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::Output;
use serde_json::value::RawValue;

use super::kv::{print_version, value};

/// `kvstore touch`.
#[derive(clap::Args)]
#[command(
    after_help = "The value and the version do not change. A leased key is detached from its lease."
)]
#[command(group = clap::ArgGroup::new("expiry").required(true))]
pub(super) struct Touch {
    /// The key
    key: String,
    /// Expire the key after this time, in seconds or as 90s, 15m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl, group = "expiry")]
    ttl: Option<u32>,
    /// Remove the TTL, so that the key never expires
    #[arg(long, group = "expiry")]
    persist: bool,
    /// Apply only if the key has this version
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Idempotency key: a retry with the same id within 10 minutes is not applied again
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

impl Touch {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let request = TouchRequest {
            key: self.key,
            ttl: if self.persist { None } else { self.ttl },
            if_version: self.if_version,
            request_id: self.request_id,
        };
        let touched = self.connection.client().touch(request).await?;
        print_version(touched.version, &self.form, output)
    }
}

const PATCH_HELP: &str = r#"Examples:
  kvstore patch user/1 '{"age": 37, "nickname": null}'    (set age, remove nickname)
  kvstore patch user/1 '[{"op": "add", "path": "/tags/-", "value": "new"}]'
  kvstore patch config @changes.json --create

By default, an object is a JSON Merge Patch and an array is a JSON Patch.
The patch is atomic, and the key keeps its TTL or lease."#;

/// `kvstore patch`.
#[derive(clap::Args)]
#[command(after_help = PATCH_HELP)]
pub(super) struct Patch {
    /// The key
    key: String,
    /// The patch as JSON text; `-` reads standard input, `@FILE` a file
    #[arg(value_name = "PATCH", allow_negative_numbers = true)]
    input: OsString,
    /// Read PATCH as a JSON Merge Patch (RFC 7396)
    #[arg(long, conflicts_with = "operations")]
    merge: bool,
    /// Read PATCH as a JSON Patch (RFC 6902)
    #[arg(long = "json-patch")]
    operations: bool,
    /// Treat a missing key as {}
    #[arg(long)]
    create: bool,
    /// Apply only if the key has this version
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Idempotency key: a retry with the same id within 10 minutes is not applied again
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    #[command(flatten)]
    history: CommentArgs,
    #[command(flatten)]
    form: OutputArgs,
    #[command(flatten)]
    pub(super) connection: Connection,
}

impl Patch {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let bytes = value(self.input)?;
        let text = text::decode(&bytes, UTF_8)
            .map_err(|error| {
                Error::Failed(format!("INVALID_PATCH: the patch, {error}; save it as UTF-8"))
            })?
            .into_owned();
        let patch = match (self.merge, self.operations) {
            (true, _) => patch_request::Patch::Merge(text),
            (_, true) => patch_request::Patch::JsonPatch(text),
            _ => detect(text)?,
        };
        let request = PatchRequest {
            key: self.key,
            patch: Some(patch),
            if_version: self.if_version,
            request_id: self.request_id,
            create: self.create,
            comment: self.history.comment,
        };
        let patched = self.connection.client().patch(request).await?;
        print_version(patched.version, &self.form, output)
    }
}

/// Detects the kind of a patch. All JSON is a valid merge patch, so likely mistakes that would
/// damage the document need `--merge`.
fn detect(text: String) -> Result<patch_request::Patch> {
    let is_operation = || {
        serde_json::from_str::<BTreeMap<String, &RawValue>>(&text)
            .is_ok_and(|members| members.contains_key("op") && members.contains_key("path"))
    };
    let problem = match text.trim_start().chars().next() {
        Some('[') => return Ok(patch_request::Patch::JsonPatch(text)),
        Some('{') if !is_operation() => return Ok(patch_request::Patch::Merge(text)),
        Some('{') => {
            "looks like one JSON Patch operation; enclose it in [ ], or add --merge to store these members"
        }
        Some(_) => {
            "is not a JSON object or array; name a file as @FILE, or add --merge to replace the whole document"
        }
        None => "is empty",
    };
    Err(Error::Failed(format!("INVALID_PATCH: the patch {problem}")))
}
