//! Rejects command lines with an option that would have no effect, and changes whose scope is empty or
//! probably mistyped. The check runs before a command connects to a node or changes a file.
//!
//! Only options that were typed are rejected. Environment variables such as `KVSTORE_ENDPOINTS` are
//! usually set for all commands, so a command that does not need one ignores it. The rules are not
//! clap's `conflicts_with` and `requires`, because clap applies those to environment variables too,
//! waives a `requires` whose target conflicts with another option, and cannot give a reason.

use std::any::Any;
use std::ffi::OsStr;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use kvstore_backup as backup;
use kvstore_bench::{Transport, Workload};
use kvstore_core::cluster::KeyPattern;
use kvstore_net::Endpoint;
use kvstore_net::tls::CallerSecurity;
use kvstore_tools::error::{Error, Result};

/// The options that configure a node on this machine.
const NODE_OPTIONS: [&str; 10] = [
    "config",
    "profile",
    "set",
    "port",
    "grpc-port",
    "address",
    "data-dir",
    "node-id",
    "members",
    "join",
];

/// Settings that `bench --self` overrides, because it reads the log of its server.
const BENCH_SETTINGS: [&str; 3] = ["logging.file.name", "logging.level", "logging.format"];

/// Checks the command line `matches`, which `command` has parsed.
pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<()> {
    let mut line = Invocation { command, matches };
    let mut path = Vec::new();
    while let Some((name, matches)) = line.matches.subcommand()
        && let Some(command) = line.command.find_subcommand(name)
    {
        path.push(name);
        line = Invocation { command, matches };
    }

    scope(path.strip_prefix(&["etcd"]).unwrap_or(&path), &line)?;
    match path.as_slice() {
        ["delete"] | ["etcd", "delete"] => delete(&line)?,
        ["ls"] | ["etcd", "ls"] => {
            line.reject(&["fields", "raw-text"], "ls prints only keys; use scan")?;
        }
        ["txn"] => txn(&line)?,
        ["batch"] if line.has("dry-run") => {
            line.reject(
                &["endpoint", "security", "timeout", "comment"],
                "--dry-run contacts no node",
            )?;
        }
        ["history", "enable" | "disable" | "purge"] => {
            line.reject_empty("prefix", "for every key, use --all")?;
        }
        ["rollback"] => rollback(&line)?,
        ["config"] => config(&line)?,
        ["doctor"] => doctor(&line)?,
        ["bench"] => bench(&line)?,
        ["cert", "create"] if !line.has("nodes") => {
            line.reject(&["name"], "the option applies to the nodes that are listed as NODE=HOST")?;
        }
        ["backup", "verify"] if line.is_node_copy() => {
            line.reject(&["name"], "a single-node copy holds only one backup")?;
            if !line.values::<String>("place").any(|it| backup::is_encrypted_copy(Path::new(it))) {
                line.reject(&["key-file"], "this single-node copy is not encrypted")?;
            }
        }
        ["backup", "restore"] => restore(&line)?,
        ["backup", "schedule"] => schedule(&line)?,
        _ => {}
    }
    security(&line)
}

/// Rejects an option that would give the change of the command `path` another scope than was meant.
/// Commands that only read accept an empty prefix or bound, with which a script starts to page.
fn scope(path: &[&str], line: &Invocation<'_>) -> Result<()> {
    match path {
        ["quota", "set" | "delete"] => {
            line.reject_empty("prefix", "for the quota on every key, use --all")?;
        }
        ["index", "create"] => {
            line.reject_empty("prefix", "to index every key, omit the option")?;
        }
        ["role", "set"] => role(line)?,
        ["lease", "revoke"] => {
            line.reject_empty("owner", "for the leases that have no owner, use --no-owner")?;
        }
        ["backup", _] => {
            let advice = "pass an id from `kvstore backup list`, or omit the option";
            ["cluster", "history"].into_iter().try_for_each(|id| line.reject_empty(id, advice))?;
        }
        _ => {}
    }

    if matches!(path, ["quota", "set"] | ["history", "enable"]) {
        line.reject_unconfirmed("prefix", KeyPattern::warning_for_prefix)?;
    }
    Ok(())
}

fn role(line: &Invocation<'_>) -> Result<()> {
    let covers_neighbors = |prefix: &str| {
        prefix.ends_with(char::is_alphanumeric).then(|| {
            format!(
                "the prefix {prefix:?} also grants keys such as {:?}; end it with a separator",
                format!("{prefix}2")
            )
        })
    };

    for option in ["read", "write"] {
        line.reject_empty(option, &format!("to grant every key, use --{option}-all"))?;
    }
    ["read", "write"].into_iter().try_for_each(|it| line.reject_unconfirmed(it, covers_neighbors))
}

fn delete(line: &Invocation<'_>) -> Result<()> {
    if line.has("keys") {
        line.reject(&["dry-run"], "it applies only to a range; `kvstore get` shows a key")?;
    }
    if line.has("dry-run") {
        line.reject(&["comment"], "--dry-run changes nothing")?;
    }
    let advice = "for an open-ended range, or to delete every key, use --all";
    ["prefix", "start", "end"].into_iter().try_for_each(|bound| line.reject_empty(bound, advice))
}

fn txn(line: &Invocation<'_>) -> Result<()> {
    let has_operation = |name: &str| line.has(name) || line.has(&format!("else-{name}"));
    if !has_operation("put") {
        let why = "it applies only to --put and --else-put";
        line.reject(&["ttl"], &format!("{why}; for --add, use --add-ttl"))?;
        line.reject(&["keep-ttl", "lease"], why)?;
    }
    if !has_operation("add") && !has_operation("add-field") {
        line.reject(&["add-ttl"], "it applies only to --add and --add-field")?;
    }
    if !has_operation("merge") && !has_operation("json-patch") {
        line.reject(&["create"], "it applies only to --merge and --json-patch")?;
    }
    let options = || line.command.get_arguments().filter_map(clap::Arg::get_long);
    if !options().any(|name| name.starts_with("if-") && line.has(name)) {
        let why = "the operation runs only when a condition fails, and there is no --if-... option";
        let otherwise: Vec<_> = options().filter(|name| name.starts_with("else-")).collect();
        line.reject(&otherwise, why)?;
    }
    Ok(())
}

fn rollback(line: &Invocation<'_>) -> Result<()> {
    if line.has("dry-run") {
        line.reject(&["comment"], "--dry-run changes nothing")?;
    }
    if line.has("key") {
        let why = "it applies only to --prefix; roll back one key with --to VERSION";
        return line.reject(&["to-time", "skip-unreachable"], why);
    }

    let why = "it applies only to one key; roll back a prefix with --to-time TIME";
    line.reject(&["to", "if-version", "ttl"], why)?;
    line.reject_empty("prefix", "to roll back every key, use --all")
}

fn config(line: &Invocation<'_>) -> Result<()> {
    if line.has("endpoint") {
        line.reject(&NODE_OPTIONS, "--endpoint shows the configuration of a running node")
    } else {
        line.reject(&["security"], "no node is contacted without --endpoint")
    }
}

fn doctor(line: &Invocation<'_>) -> Result<()> {
    if line.has("endpoint") {
        return Ok(());
    }
    let why =
        "the option does not select the node to examine; add --endpoint with the node's address";
    line.reject(&["port", "grpc-port", "address"], why)
}

fn restore(line: &Invocation<'_>) -> Result<()> {
    if line.is_node_copy() {
        line.reject(
            &["with", "only"],
            "a single-node copy is always restored with its keys and users, and has no schedule",
        )?;
        let why = "a single-node copy is restored into the data directory of a stopped node \
                   (--data-dir), with the keys in kvstore.storage.encryption.key-files";
        return line
            .reject(&["endpoint", "security", "timeout", "key-file", "all", "etcd-prefix"], why);
    }
    let why = "a cluster backup is restored into a running cluster; select it with --endpoint";
    line.reject(&NODE_OPTIONS, why)?;
    line.reject_empty("etcd-prefix", "to restore every key, use --all")?;
    if line.has("give-up") {
        line.reject(&["to", "existing"], "--give-up restores no keys")?;
    }
    line.reject_empty("prefix", "to restore every key, use --all")?;
    let overwrites = |how: &OsStr| how == "replace" || how == "exact";
    if line.matches.get_raw("existing").is_some_and(|mut how| how.any(overwrites)) {
        line.reject_empty("to", "to remove the prefix from the keys, use --existing keep")?;
    }
    Ok(())
}

fn schedule(line: &Invocation<'_>) -> Result<()> {
    let why = match line.values::<u32>("every").next() {
        None => "retention options can only be set together with the interval; add --every",
        Some(0) => "--every 0 removes the schedule; `kvstore backup prune` removes old backups",
        Some(_) => return Ok(()),
    };
    line.reject(&["keep-last", "keep-hourly", "keep-daily", "keep-weekly"], why)
}

fn bench(line: &Invocation<'_>) -> Result<()> {
    if line.has("self") {
        line.reject(&["endpoint", "http-endpoint", "security"], "--self starts its own server")?;
    } else {
        line.reject(&["set", "secure"], "the option configures the server that --self starts")?;
    }

    let mut keys = line.values::<String>("set").filter_map(|set| Some(set.split_once('=')?.0));
    if let Some(key) = keys.find(|key| BENCH_SETTINGS.contains(key)) {
        let why = "the benchmark overrides this setting because it reads its server's log";
        return Err(Error::Usage(format!("--set {key} would have no effect: {why}")));
    }

    // Each transport uses only one of `--endpoint` and `--http-endpoint`. Accept both together,
    // because a script may always pass both. Reject the unused option only if it is the only one
    // given.
    let (endpoints, connections) = if line.is("transport", &[Transport::Rest]) {
        line.reject(&["connections"], "REST opens one connection per --in-flight operation")?;
        line.reject(&["security"], "REST is measured without TLS and credentials")?;
        if !line.has("http-endpoint") {
            line.reject(&["endpoint"], "--transport rest connects to --http-endpoint")?;
        }
        ("http-endpoint", "in-flight")
    } else {
        if !line.has("endpoint") {
            line.reject(&["http-endpoint"], "the option is used only with --transport rest")?;
        }
        ("endpoint", "connections")
    };

    let count = line.values::<Endpoint>(endpoints).count();
    if line.values::<usize>(connections).any(|given| (1..count).contains(given)) {
        let why =
            format!("{count} addresses need --{connections} {count} or more for all to be used");
        line.reject(&[endpoints], &why)?;
    }

    if !line.is("workload", &[Workload::Range, Workload::YcsbE]) {
        line.reject(&["range-max"], "only the workloads range and ycsb-e read ranges")?;
    }
    if !line.is("workload", &[Workload::YcsbF]) {
        line.reject(&["if-version"], "only the workload ycsb-f has read-modify-writes")?;
    }
    Ok(())
}

/// Rejects a security directory if a request would cross the network in plaintext. Also rejects
/// `--security` if it would have no effect, because neither TLS nor its token would be used.
fn security(line: &Invocation<'_>) -> Result<()> {
    let Some(security) = line.values::<CallerSecurity>("security").next() else { return Ok(()) };
    let mut is_used = false;
    // `bench --self` ignores the endpoints of the environment.
    for endpoint in line.values::<Endpoint>("endpoint").filter(|_| !line.has("self")) {
        let endpoint = security.resolve(endpoint.clone());
        security.check_private(&endpoint).map_err(Error::Usage)?;
        is_used |= endpoint.is_secure() || security.authorization(&endpoint, None).is_some();
    }

    // `token create --out` copies the CA certificate from the security directory.
    if is_used || line.has("out") {
        return Ok(());
    }
    line.reject(&["security"], "no endpoint uses TLS; write the address as https://HOST:PORT")
}

/// The innermost subcommand with its arguments. Options are identified by their long name, and
/// positional arguments by their field name.
struct Invocation<'a> {
    command: &'a Command,
    matches: &'a ArgMatches,
}

impl<'a> Invocation<'a> {
    fn id(&self, name: &str) -> Option<&'a str> {
        let mut arguments = self.command.get_arguments();
        let found = arguments.find(|it| it.get_long().unwrap_or(it.get_id().as_str()) == name);
        Some(found?.get_id().as_str())
    }

    fn source(&self, name: &str) -> Option<ValueSource> {
        self.matches.value_source(self.id(name)?)
    }

    /// True if the argument comes from the command line or from the environment.
    fn has(&self, name: &str) -> bool {
        self.source(name).is_some_and(|source| source != ValueSource::DefaultValue)
    }

    /// Returns the values of the argument, including a default.
    fn values<T: Any + Clone + Send + Sync>(&self, name: &str) -> impl Iterator<Item = &'a T> {
        self.id(name).and_then(|id| self.matches.get_many(id)).into_iter().flatten()
    }

    /// True if the argument has one of the values `any_of`.
    fn is<T: Any + Clone + Send + Sync + PartialEq>(&self, name: &str, any_of: &[T]) -> bool {
        self.values(name).any(|value| any_of.contains(value))
    }

    /// True if the backup location holds a single-node backup rather than cluster backups.
    fn is_node_copy(&self) -> bool {
        self.values::<String>("place").any(|place| backup::is_copy(Path::new(place)))
    }

    /// Fails if one of `options` was given on the command line. `why` explains why the option would
    /// have no effect.
    fn reject(&self, options: &[&str], why: &str) -> Result<()> {
        match options.iter().find(|name| self.source(name) == Some(ValueSource::CommandLine)) {
            Some(name) => Err(Error::Usage(format!("--{name} would have no effect: {why}"))),
            None => Ok(()),
        }
    }

    /// Fails if `mistake` describes a value of the option `name`, unless the user confirms the value
    /// with `--yes`, or only previews the command.
    fn reject_unconfirmed(&self, name: &str, mistake: fn(&str) -> Option<String>) -> Result<()> {
        match self.values::<String>(name).find_map(|value| mistake(value)) {
            Some(why) if !self.has("yes") && !self.has("dry-run") => {
                Err(Error::Usage(format!("{why}, or confirm the prefix with --yes")))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the option `name`, which limits what a command changes, is an empty string. That
    /// typically comes from an unset shell variable.
    fn reject_empty(&self, name: &str, advice: &str) -> Result<()> {
        if self.values::<String>(name).any(String::is_empty) {
            let message = format!("--{name} is empty, as from an unset shell variable; {advice}");
            return Err(Error::Usage(message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    /// These command lines would use the default address, so they are only checked and never run.
    /// `tests/it/cli/usage.rs` runs the other cases against a node.
    #[test]
    fn address_option_does_not_fall_back_to_the_default_node() {
        for (line, rejected) in [
            ("doctor --port 1", Some("--port")),
            ("doctor --grpc-port 1", Some("--grpc-port")),
            ("doctor --address ::1", Some("--address")),
            ("doctor --grpc-port 1 --endpoint node:1", None),
            ("doctor --data-dir data", None),
            ("bench --http-endpoint node:1", Some("--http-endpoint")),
            ("bench --transport rest --endpoint node:1", Some("--endpoint")),
            ("bench --transport rest --http-endpoint node:1", None),
        ] {
            let mut command = Cli::command()
                .mut_subcommands(|command| command.mut_args(|arg| arg.env(None::<&str>)));
            let words = std::iter::once("kvstore").chain(line.split(' '));
            let matches = command.try_get_matches_from_mut(words).expect("valid syntax");
            let error = check(&command, &matches).err().map(|error| error.to_string());
            let option = error.as_deref().and_then(|error| error.split(' ').next());
            assert_eq!(option, rejected, "{line}: {error:?}");
        }
    }
}
