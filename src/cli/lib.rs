//! The command-line interface. One binary is the server, the client and the administration tool.
//!
//! Data goes to standard output and messages go to standard error. An error is one line,
//! `kvstore: REASON: message`. Exit codes: 0 success, 1 failure, 2 usage error, 3 not found. A
//! closed pipe (`kvstore scan | head`) ends a command silently.
//!
//! Each group of commands has its own module, and [`Command`] lists them. Client commands run on a
//! single-threaded runtime, while `serve` builds its own runtime (`server::run_node`).

mod access;
mod activity;
mod admin;
mod aggregate;
mod backup;
mod cert;
mod check;
mod cluster;
mod config;
mod confirmation;
mod cordon;
mod delete;
mod dev;
mod doctor;
mod encryption;
mod etcd;
mod events;
mod feed;
mod filter;
mod findings;
mod folder_usage;
mod help;
mod history;
mod index;
mod key_history;
mod kv;
mod lease;
mod links;
mod lock;
mod man;
mod pending_split;
mod query;
mod queue;
mod quota;
mod range;
mod recover;
mod reference;
mod selection;
mod serve;
mod shard_count;
mod shell;
mod split;
mod stop;
mod syntax;
mod test_server;
mod top;
mod txn;
mod update;
mod usage;
mod watch;

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kvstore_bench as bench;
use kvstore_server as server;
use kvstore_server::monitoring::build_stamp;
use kvstore_tools::args::ConfigArgs;
#[cfg(any(test, feature = "testing"))]
pub use kvstore_tools::batch::fuzzing::import as fuzz_import;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::NativeKeyWarning;
use kvstore_tools::output::{Output, print_message};
use kvstore_tools::{batch, engine};

#[cfg(any(test, feature = "testing"))]
pub use self::filter::fuzzing::field_syntax as fuzz_field_syntax;

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let stamp = build_stamp::current();
    format!("{} (commit {}, built {})", env!("CARGO_PKG_VERSION"), stamp.commit, stamp.time)
});

const EXIT_CODES: &str = "Aliases: set, del, rm, ls, import, export.
--endpoint, --security, --timeout and --output may precede the command.
Exit codes: 0 success, 1 failure, 2 usage error, 3 key, version, field or lease not found.
Without a command, kvstore runs `kvstore serve`.";

const SERVE_HELP: &str =
    "Other settings are read from application.yml or the environment; `kvstore config` lists them.
SIGTERM, SIGINT and SIGQUIT shut the node down gracefully; SIGHUP reopens the log file and reloads certificates.
Exit codes: 0 stopped, 1 a restart may help, 4 a restart will not help, 5 disk failure (restart the node).";

/// A distributed, persistent key/value store for JSON documents.
#[derive(Parser)]
#[command(name = "kvstore", version = VERSION.as_str(), after_help = EXIT_CODES, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(flatten)]
    serve: ConfigArgs,
    #[command(subcommand)]
    command: Option<Command>,
    #[arg(skip)]
    warning: Option<NativeKeyWarning>,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node until SIGTERM or Ctrl-C (also the default)
    #[command(after_help = SERVE_HELP)]
    Serve(ConfigArgs),
    /// Run a local cluster in this terminal until Ctrl-C
    #[command(after_help = dev::HELP)]
    Dev(dev::DevArgs),
    /// Run a temporary node for tests until standard input closes
    #[command(after_help = test_server::HELP)]
    TestServer(test_server::TestServerArgs),
    /// Store a value under a key and print its new version
    #[command(alias = "set")]
    Put(kv::Put),
    /// Print the value of a key, byte for byte
    Get(kv::Get),
    /// Change part of a JSON document atomically
    Patch(update::Patch),
    /// Set or remove a key's TTL without rewriting its value
    Touch(update::Touch),
    /// Delete keys or a range of keys
    #[command(aliases = ["del", "rm"])]
    Delete(delete::Delete),
    /// Check conditions and update several keys atomically
    Txn(Box<txn::Txn>),
    /// Import JSON, CSV or the export of another store
    #[command(alias = "import")]
    Batch(batch::Args),
    /// List one page of a range of keys
    Range(range::Range),
    /// Export keys as NDJSON; import with `batch`
    #[command(alias = "export")]
    Scan(range::Scan),
    /// List keys
    #[command(hide = true)]
    Ls(range::Ls),
    /// Count the keys in a range
    Count(range::Count),
    /// Compute the sum, minimum, maximum and average of fields
    Aggregate(aggregate::Aggregate),
    /// Stream changes to keys
    Watch(watch::Watch),
    /// Create, list and drop secondary indexes
    #[command(subcommand)]
    Index(index::Command),
    /// Keep past versions of keys, and show who changed what
    #[command(subcommand)]
    History(key_history::Command),
    /// Return a key to a past version, or a prefix to a past time
    Rollback(key_history::Rollback),
    /// Limit the bytes and keys of each tenant
    #[command(subcommand)]
    Quota(quota::Command),
    /// Grant, renew, revoke and inspect leases
    #[command(subcommand)]
    Lease(lease::Command),
    /// Add jobs, run a command for each, and inspect dead letters
    #[command(subcommand)]
    Queue(queue::Command),
    /// Keep the changes of a prefix for a consumer, and read them
    #[command(subcommand)]
    Feed(feed::Command),
    /// Run a command while holding a lock
    Lock(lock::Lock),
    /// Run the command of `kvstore lock` (internal)
    #[command(hide = true)]
    Supervise(lock::Supervisor),
    /// Show a node's key counts, sizes and operation counts
    Stats(admin::InspectArgs),
    /// Show a node's status
    Status(admin::Status),
    /// Show live load and alarms for all nodes
    #[command(after_help = top::HELP)]
    Top(top::Top),
    /// Diagnose problems and suggest fixes
    #[command(after_help = doctor::HELP)]
    Doctor(Box<doctor::Doctor>),
    /// List recent range deletes, elections, alarms and other events
    Events(events::Events),
    /// List the slowest requests of the last hour
    Slow(admin::InspectArgs),
    /// List the largest folders of keys, like du
    #[command(after_help = folder_usage::HELP)]
    Usage(folder_usage::Usage),
    /// List the busiest keys and users
    #[command(after_help = activity::HELP)]
    Activity(activity::ActivityArgs),
    /// Check readiness; exit with 0 if the node is ready, else 1
    Health(admin::InspectArgs),
    /// List, add and remove nodes
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// List shards and transfer leadership
    #[command(subcommand)]
    Shard(cluster::ShardCommand),
    /// Configure, upgrade, check and recover the cluster
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Manage users
    #[command(subcommand)]
    User(access::UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(access::RoleCommand),
    /// Create, list and revoke access tokens
    #[command(subcommand)]
    Token(access::TokenCommand),
    /// Show your user name and permissions
    Whoami(admin::InspectArgs),
    /// Reclaim the disk space of deleted and expired keys
    ///
    /// Waits until the compaction has finished.
    Compact(admin::Compact),
    /// Flush memtables to SSTables
    Flush(admin::Flush),
    /// Create, verify and restore backups
    #[command(subcommand)]
    Backup(backup::Command),
    /// Use keys as etcdctl does, and migrate from etcd
    #[command(subcommand)]
    Etcd(etcd::Command),
    /// Create, inspect and revoke TLS certificates
    #[command(subcommand)]
    Cert(cert::Command),
    /// Verify and inspect the files of a stopped node
    #[command(subcommand)]
    Engine(engine::Command),
    /// Benchmark a running cluster or a temporary node
    Bench(bench::Args),
    /// Show the effective configuration and each value's origin
    Config(config::Args),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the manual pages to a directory
    ///
    /// View them with `man -l DIRECTORY/kvstore.1`.
    Man {
        /// Directory for the pages; it is created if absent
        directory: PathBuf,
    },
    /// Print the settings, error reasons and alarms as JSON, for the reference pages
    #[command(hide = true)]
    Reference,
    /// Run the controller of the Helm chart and the Kubernetes manifests
    #[command(hide = true)]
    KubernetesController {
        /// Name of the StatefulSet
        name: String,
        /// Number of pods to which a smaller StatefulSet is scaled up
        #[arg(long, default_value_t = 0, value_name = "COUNT")]
        min_replicas: u64,
    },
}

/// Runs the command line of this process.
pub fn run() -> ExitCode {
    let (line, usage) = match parse() {
        Ok(parsed) => parsed,
        Err(error) => {
            // clap prints --help and --version to standard output, and errors to standard error.
            // Ignore a closed pipe.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };

    let mut output = Output::stdout();
    let done = usage.and_then(|()| match line.command {
        Some(command) => {
            if let Some(warning) = line.warning {
                block_on(warning.print().map(Ok))?;
            }
            execute(command, &mut output)
        }
        None => serve::serve_by_default(line.serve),
    });

    match done.and_then(|()| output.finish()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Flush any output that the command produced before it failed.
            let _ = output.finish();
            if !error.is_quiet() {
                print_message(&error.to_string());
            }
            error.exit_code()
        }
    }
}

/// Returns the command line of this process, and the result of [`usage::check`] for it.
fn parse() -> Result<(Cli, Result<()>), clap::Error> {
    let mut command = help::grouped(without_empty_variables(Cli::command()));
    let (words, name) = syntax::reorder(&command, env::args_os());
    let matches =
        command.try_get_matches_from_mut(words).map_err(|error| syntax::with_tip(error, &name))?;
    let usage = usage::check(&command, &matches);
    let mut line = Cli::from_arg_matches(&matches)?;
    line.warning = NativeKeyWarning::of(&matches);
    if let (Some(Command::Lock(lock)), Some((_, matches))) =
        (&mut line.command, matches.subcommand())
    {
        lock.export_connection(matches);
    }
    Ok((line, usage))
}

/// Treats empty environment variables as unset, because `NAME: ${NAME}` in a Compose file sets them
/// to the empty string.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty =
        |arg: &clap::Arg| arg.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
    command
        .mut_args(|arg| if is_empty(&arg) { arg.env(None::<&str>) } else { arg })
        .mut_subcommands(without_empty_variables)
}

fn execute(command: Command, output: &mut Output) -> Result<()> {
    match command {
        Command::Serve(config) => serve::serve(config),
        Command::Dev(dev) => block_on(dev.run(output)),
        Command::TestServer(server) => server.run(),
        Command::Put(put) => block_on(put.run(output)),
        Command::Get(get) => block_on(get.run(output)),
        Command::Patch(patch) => block_on(patch.run(output)),
        Command::Touch(touch) => block_on(touch.run(output)),
        Command::Delete(delete) => block_on(delete.run(output)),
        Command::Txn(txn) => block_on(txn.run(output)),
        Command::Batch(batch) => block_on(batch.run(output)),
        Command::Range(range) => block_on(range.run(output)),
        Command::Scan(scan) => block_on(scan.run(output)),
        Command::Ls(ls) => block_on(ls.run(output)),
        Command::Watch(watch) => block_on(watch.run(output)),
        Command::Count(count) => block_on(count.run(output)),
        Command::Aggregate(aggregate) => block_on(aggregate.run(output)),
        Command::Index(index) => block_on(index.run(output)),
        Command::History(history) => block_on(history.run(output)),
        Command::Rollback(rollback) => block_on(rollback.run(output)),
        Command::Quota(quota) => block_on(quota.run(output)),
        Command::Lease(lease) => block_on(lease.run(output)),
        Command::Queue(queue) => block_on(queue.run(output)),
        Command::Feed(feed) => block_on(feed.run(output)),
        Command::Lock(lock) => block_on(lock.run()),
        Command::Supervise(supervisor) => block_on(supervisor.run()),
        Command::Stats(look) => block_on(look.stats(output)),
        Command::Status(status) => block_on(status.run(output)),
        Command::Top(top) => block_on(top.run(output)),
        Command::Doctor(doctor) => block_on(doctor.run(output)),
        Command::Events(events) => block_on(events.run(output)),
        Command::Usage(usage) => block_on(usage.run(output)),
        Command::Activity(activity) => block_on(activity.run(output)),
        Command::Slow(look) => block_on(look.slow(output)),
        Command::Health(look) => block_on(look.health(output)),
        Command::Node(node) => block_on(node.run(output)),
        Command::Shard(shard) => block_on(shard.run(output)),
        Command::Cluster(cluster) => cluster.run(output),
        Command::User(user) => block_on(user.run(output)),
        Command::Role(role) => block_on(role.run(output)),
        Command::Token(token) => block_on(token.run(output)),
        Command::Whoami(look) => block_on(access::who_am_i(&look, output)),
        Command::Compact(compact) => block_on(compact.run(output)),
        Command::Flush(flush) => block_on(flush.run(output)),
        Command::Backup(backup) => backup.run(output),
        Command::Etcd(etcd) => block_on(etcd.run(output)),
        Command::Cert(cert) => cert.run(output),
        Command::Engine(engine) => engine.run(output),
        Command::Bench(args) => {
            let mut report = Vec::new();
            let measured = bench::run(&args, &mut report);
            // Print the report even if the run failed with too many errors.
            output.bytes(&report)?;
            Ok(measured?)
        }
        Command::Config(config) => config.run(output),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kvstore", &mut script);
            output.bytes(&script)
        }
        Command::Man { directory } => man::write(Cli::command(), &directory),
        Command::Reference => output.json(&reference::document()),
        Command::KubernetesController { name, min_replicas } => block_on(async {
            server::run_controller(&name, min_replicas, print_message).await.map_err(Error::Failed)
        }),
    }
}

/// Runs a client command. The future is boxed so that the runtime code is not monomorphized for
/// every command.
fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    block_on_boxed(Box::pin(work))
}

fn block_on_boxed<T>(work: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Error::Failed(format!("cannot start: {error}")))?;
    runtime.block_on(work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
