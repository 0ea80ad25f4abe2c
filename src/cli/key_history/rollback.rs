//! `rollback`: its options, and the rollback of one key.

use clap::ArgGroup;
use kvstore_net::Client;
use kvstore_net::proto::v1::{GetRequest, RollbackRequest, RollbackStep};
use kvstore_tools::args::{CommentArgs, seconds};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Item, Output};
use serde_json::json;

use super::times::{period, point_in_time};
use super::{difference, prefix_rollback, versions};
use crate::admin::InspectArgs;
use crate::confirmation::ConfirmationArgs;

const HELP: &str = "Examples:
  kvstore rollback config/app --to 41
  kvstore rollback config/app --to 41 --if-version 57   (only if 57 is still current)
  kvstore rollback --prefix config/ --to-time '15m ago' --dry-run

A rollback is a new write, so it can be rolled back too. It fails if a key changes after the command
has read it. The TTL that a restored value had last starts again.
A prefix rollback also deletes the keys that were created after that time, and skips leased keys.
A large one takes several transactions; repeat it with the same time if it is interrupted.";

/// `kvstore rollback`. [`crate::usage`] rejects the options of the form that is not used.
#[derive(clap::Args)]
#[command(after_help = HELP)]
#[command(group(ArgGroup::new("keys").required(true)), group(ArgGroup::new("target").required(true)))]
pub(crate) struct Rollback {
    /// The key, which may be deleted
    #[arg(group = "keys")]
    key: Option<String>,
    /// The version to restore; `kvstore history show` lists the versions
    #[arg(long, value_name = "VERSION", group = "target", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Roll back only if the key has this version; 0 means that it must not exist
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Expire the restored value after this time, such as 15m; 0 means never [default: the
    /// version's last TTL]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    ttl: Option<u32>,
    /// Roll back all keys with this prefix
    #[arg(long, value_name = "TEXT", group = "keys")]
    prefix: Option<String>,
    /// Roll back every key
    #[arg(long, group = "keys")]
    all: bool,
    /// The time to return the prefix to, such as 2026-12-28T09:41:00Z or '5m ago'
    #[arg(long, value_name = "TIME", group = "target", value_parser = point_in_time)]
    to_time: Option<u64>,
    /// Skip the keys whose history does not reach that time, instead of failing
    #[arg(long)]
    pub(super) skip_unreachable: bool,
    #[command(flatten)]
    pub(super) confirmation: ConfirmationArgs,
    #[command(flatten)]
    pub(super) history: CommentArgs,
    #[command(flatten)]
    pub(super) common: InspectArgs,
}

impl Rollback {
    pub(crate) async fn run(self, output: &mut Output) -> Result<()> {
        if let Some(key) = &self.key {
            return self.roll_back_key(key, self.to.expect("a key requires --to"), output).await;
        }

        assert_eq!(self.all, self.prefix.is_none(), "clap requires exactly one of the options");
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let time_ms = self.to_time.expect("a prefix requires --to-time");
        prefix_rollback::run(&self, prefix, time_ms, output).await
    }

    async fn roll_back_key(&self, key: &str, to: u64, output: &mut Output) -> Result<()> {
        let client = self.common.connection.client();
        let request = GetRequest { key: key.to_owned(), ..GetRequest::default() };
        let current = client.get(request).await?.map(Item::from);
        let target = versions::with_last_lifetime(versions::require(&client, key, to).await?);
        self.check(current.as_ref(), &target)?;

        let replaced = current.as_ref().map_or(0, |it| it.version);
        let version = if self.confirmation.dry_run {
            None
        } else {
            Some(self.write(&client, &target, replaced).await?)
        };

        let ttl = self.ttl.or(target.ttl).filter(|ttl| *ttl > 0);
        if self.common.form.is_json() {
            return output.json(&json!({
                "version": version,
                "restoredVersion": to,
                "replacedVersion": replaced,
                "deleted": target.content.is_none(),
                "ttl": ttl,
                "dryRun": self.confirmation.dry_run,
            }));
        }

        let outcome = match version {
            None => format!("would restore version {to}"),
            Some(0) => format!("deleted: restored version {to}"),
            Some(version) => format!("version {version}: restored version {to}"),
        };
        let before = match replaced {
            0 => "of the deleted key".to_owned(),
            _ => format!("in place of version {replaced}"),
        };
        let expiry = ttl.map_or_default(|ttl| format!(", with a TTL of {}", period(ttl)));
        output.line(&format!("{outcome} {before}{expiry}"))?;

        let old = current.and_then(|it| it.content);
        difference::print(old.as_ref(), target.content.as_ref(), output)
    }

    /// Anticipates the node's checks, so that a dry run fails like the rollback itself.
    fn check(&self, current: Option<&Item>, target: &Item) -> Result<()> {
        let Item { key, version, lease, .. } = target;
        let actual = current.map_or(0, |it| it.version);
        if let Some(expected) = self.if_version.filter(|expected| *expected != actual) {
            let note = if actual == 0 { ", because it is deleted" } else { "" };
            return Err(Error::Failed(format!(
                "VERSION_MISMATCH: {key:?} has version {actual} instead of {expected}{note}"
            )));
        }

        if self.ttl.is_some() && target.content.is_none() {
            return Err(Error::Usage(format!(
                "--ttl would have no effect: version {version} removed the key"
            )));
        }
        if self.ttl.is_none() && lease.is_some() && *lease != current.and_then(|it| it.lease) {
            return Err(Error::Failed(format!(
                "FAILED_PRECONDITION: version {version} had a lease that {key:?} no longer has; add \
                 --ttl TIME, or --ttl 0 to restore the value permanently"
            )));
        }
        Ok(())
    }

    /// Returns the key's new version, or 0 if the key is now absent.
    async fn write(&self, client: &Client, target: &Item, if_version: u64) -> Result<u64> {
        let mut step = RollbackStep::default();
        step.key.clone_from(&target.key);
        step.to_version = Some(target.version);
        step.if_version = Some(if_version);
        step.ttl = self.ttl;

        let mut request = RollbackRequest::default();
        request.steps.push(step);
        request.comment.clone_from(&self.history.comment);

        let version = client.rollback(request).await?.versions.pop();
        version.ok_or_else(|| Error::Failed("the node's response has no version".to_owned()))
    }
}
