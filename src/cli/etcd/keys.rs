//! The subcommands of `kvstore etcd` that read and write keys. Most are the native commands with
//! etcd's [`Notation`].

use kvstore_net::proto::admin::{GetKeyspaceRequest, GetKeyspaceResponse};
use kvstore_tools::args::Connection;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::{Notation, etcd_argument};
use kvstore_tools::output::Output;
use serde_json::json;
use tonic::Code;

use crate::activity::ActivityArgs;
use crate::admin::InspectArgs;
use crate::folder_usage::Usage;
use crate::{delete, history, index, kv, lease, quota, range, update, watch};

const HELP: &str = r"As in etcdctl, keys are UTF-8 and lease ids are hexadecimal. In a key, \xNN stands for any byte.
JSON output has native keys and decimal lease ids, so that `kvstore batch` can import it.";

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Print the value of a key, byte for byte
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Get(kv::Get),
    /// Store text, JSON or bytes under a key
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Put(kv::Put),
    /// Change part of a JSON document atomically
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Patch(update::Patch),
    /// Delete keys or a range of keys
    #[command(mut_args = etcd_argument, after_help = HELP, aliases = ["del", "rm"])]
    Delete(delete::Delete),
    /// List keys
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Ls(range::Ls),
    /// List one page of keys with their values
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Range(range::Range),
    /// Export keys as NDJSON; import with `kvstore batch`
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Scan(range::Scan),
    /// Count the keys in a range
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Count(range::Count),
    /// Compute the sum, minimum, maximum and average of fields
    #[command(mut_args(etcd_argument))]
    Aggregate(crate::aggregate::Aggregate),
    /// Stream changes to keys
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Watch(watch::Watch),
    /// Show the changes of a key with their differences, newest first
    History(history::History),
    /// Print the store's current revision
    Revision(InspectArgs),
    /// List the largest folders of keys, like du
    #[command(mut_args = etcd_argument, after_help = HELP)]
    Usage(Usage),
    /// List the busiest keys and users
    Activity(ActivityArgs),
    /// Limit the bytes and keys of tenants
    #[command(subcommand, mut_subcommands = |command| command.mut_args(etcd_argument))]
    Quota(quota::Command),
    /// Create, list and drop secondary indexes
    #[command(subcommand, mut_subcommands = |command| command.mut_args(etcd_argument))]
    Index(index::Command),
    /// Grant, renew, revoke and inspect leases, with hexadecimal ids
    #[command(subcommand, mut_subcommands = |command| command.mut_args(etcd_argument))]
    Lease(lease::Command),
}

impl Command {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let keyspace = self.check_mode().await?;
        output.notation = Notation::Etcd;

        match self {
            Self::Get(get) => Box::pin(get.run(output)).await,
            Self::Put(put) => Box::pin(put.run(output)).await,
            Self::Patch(patch) => Box::pin(patch.run(output)).await,
            Self::Delete(delete) => Box::pin(delete.run(output)).await,
            Self::Ls(ls) => Box::pin(ls.run(output)).await,
            Self::Range(range) => Box::pin(range.run(output)).await,
            Self::Scan(scan) => Box::pin(scan.run(output)).await,
            Self::Count(count) => Box::pin(count.run(output)).await,
            Self::Aggregate(aggregate) => Box::pin(aggregate.run(output)).await,
            Self::Watch(watch) => Box::pin(watch.run(output)).await,
            Self::History(history) => Box::pin(history.run(output)).await,
            Self::Usage(usage) => Box::pin(usage.run(output)).await,
            Self::Activity(activity) => Box::pin(activity.run(output)).await,
            Self::Quota(quota) => Box::pin(quota.run(output)).await,
            Self::Index(index) => Box::pin(index.run(output)).await,
            Self::Lease(lease) => Box::pin(lease.run(output)).await,
            Self::Revision(arguments) => {
                let object = json!({
                    "revision": keyspace.revision,
                    "compactedRevision": keyspace.compacted_revision,
                });
                arguments.form.done(output, &keyspace.revision.to_string(), &object)
            }
        }
    }

    /// Fails for an ordinary cluster, in which the converted keys would be other keys.
    async fn check_mode(&self) -> Result<GetKeyspaceResponse> {
        let request = GetKeyspaceRequest { revisions: matches!(self, Self::Revision(_)) };

        let message = match self.connection().client().get_keyspace(request).await {
            Ok(keyspace) if keyspace.etcd_mode => return Ok(keyspace),
            Ok(_) => {
                "the cluster is not in etcd mode; use the ordinary commands, such as `kvstore get`"
            }
            Err(failure) if failure.code == Code::Unimplemented => {
                "the endpoint does not support this command; use the gRPC port of a node"
            }
            Err(failure) => return Err(failure.into()),
        };
        Err(Error::Failed(message.to_owned()))
    }

    const fn connection(&self) -> &Connection {
        match self {
            Self::Get(get) => &get.connection,
            Self::Put(put) => &put.connection,
            Self::Patch(patch) => &patch.connection,
            Self::Delete(delete) => &delete.connection,
            Self::Ls(ls) => &ls.scan.connection,
            Self::Range(range) => &range.connection,
            Self::Scan(scan) => &scan.connection,
            Self::Count(count) => &count.connection,
            Self::Aggregate(aggregate) => &aggregate.connection,
            Self::Watch(watch) => &watch.connection,
            Self::History(history) => &history.connection,
            Self::Usage(usage) => &usage.look.connection,
            Self::Activity(activity) => &activity.look.connection,
            Self::Revision(arguments) => &arguments.connection,
            Self::Quota(quota) => quota.connection(),
            Self::Index(index) => index.connection(),
            Self::Lease(lease) => lease.connection(),
        }
    }
}
