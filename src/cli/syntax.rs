//! Supports command-line habits from other tools: accepts connection options before the command
//! and Spring Boot's `--name=value` properties, and adds tips to clap's errors for the syntax of
//! `etcdctl` and `consul kv`.
//!
//! The options are moved instead of being declared global in clap, because commands that do not use
//! them, such as `serve`, must keep rejecting them.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The options that may precede the command. Each takes one value.
const LEADING: [&str; 5] = ["--endpoint", "--security", "--timeout", "--output", "-o"];

/// Options which indicate that the user expects `get` to read several keys.
const RANGE_OPTIONS: [&str; 7] =
    ["--prefix", "--start", "--end", "--limit", "--keys-only", "--from-key", "--recurse"];

/// Moves the [`LEADING`] options in `words` to the innermost subcommand of `command`. Returns the
/// new command line and the name of that subcommand.
pub(super) fn reorder(
    mut command: &Command,
    words: impl Iterator<Item = OsString>,
) -> (Vec<OsString>, String) {
    let mut words = words.peekable();
    let mut line: Vec<_> = words.next().into_iter().collect();
    let mut options = Vec::new();
    while command.has_subcommands()
        && let Some(word) = words.peek()
    {
        let word = word.to_string_lossy().into_owned();
        if let Some(inner) = command.find_subcommand(&word) {
            command = inner;
            line.extend(words.next());
        } else if LEADING.contains(&word.as_str()) {
            options.extend(words.by_ref().take(2));
        } else if word.starts_with("-o")
            || word.split_once('=').is_some_and(|(name, _)| LEADING.contains(&name))
        {
            options.extend(words.next());
        } else {
            if word == "help" {
                options.clear();
            }
            // Put the options last, so that clap handles a misspelled command or `--help` first.
            line.extend(words.by_ref());
        }
    }
    line.extend(options.into_iter().chain(words));

    if command.get_arguments().any(|argument| argument.get_long() == Some("set")) {
        line.iter_mut().take_while(|word| **word != "--").for_each(rewrite_property);
    }
    (line, command.get_name().to_owned())
}

/// Rewrites a property such as `--server.port=80` as `--set=server.port=80`. The active profiles are
/// an alias of `--profile` instead, because they must override `KVSTORE_PROFILE`.
fn rewrite_property(word: &mut OsString) {
    if let Some(property) = word.to_str().and_then(|word| word.strip_prefix("--"))
        && let Some((name, _)) = property.split_once('=')
        && name.contains('.')
        && name != "spring.profiles.active"
    {
        *word = format!("--set={property}").into();
    }
}

/// Replaces clap's tip in a syntax error of the subcommand `command`, if there is a better one.
pub(super) fn with_tip(mut error: clap::Error, command: &str) -> clap::Error {
    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };

    let option = argument.split([' ', '=']).next().unwrap_or_default();
    let tip = match (error.kind(), command, option) {
        (ErrorKind::UnknownArgument, "get", _) if RANGE_OPTIONS.contains(&option) => {
            "get reads one key; read several with `kvstore range --prefix PREFIX` or `kvstore scan PREFIX`"
        }
        (ErrorKind::UnknownArgument, "lock", _) if !option.starts_with('-') => {
            "put `--` before the command, as in `kvstore lock NAME -- COMMAND`"
        }
        (ErrorKind::UnknownArgument, "watch", "--order-by" | "--explain") => {
            "a watch streams changes as they happen; this option works in range, scan, ls and count"
        }
        (
            ErrorKind::UnknownArgument,
            "watch" | "txn",
            "--ignore-case" | "--as-time" | "--index",
        ) => "this option works only in range, scan, ls, count and aggregate",
        (ErrorKind::InvalidValue, _, "--prefix") => {
            "write the prefix after the option, as in `--prefix user/`"
        }
        (ErrorKind::UnknownArgument, "kvstore", _) if LEADING.contains(&option) => {
            "this option needs a client command, such as `get` or `status`"
        }
        (ErrorKind::UnknownArgument, "kvstore", "--endpoints") => {
            "use `--endpoint`, which accepts a comma-separated list"
        }
        _ => return error,
    };

    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::Usage);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn leading_options_move_to_the_innermost_command() {
        for (typed, expected, is_valid) in [
            ("--endpoint a:1 get k", "get --endpoint a:1 k", true),
            ("--endpoint=a:1 -ojson rm k", "rm --endpoint=a:1 -ojson k", true),
            ("-o json node --timeout 1 list", "node list -o json --timeout 1", true),
            ("-o json get -- --endpoint", "get -o json -- --endpoint", true),
            ("--server.port=1", "--set=server.port=1", true),
            ("--spring.profiles.active=a", "--spring.profiles.active=a", true),
            ("get k --server.port=1", "get k --server.port=1", false),
            ("--data-dir get", "--data-dir get", true),
            ("--timeout get get k", "get --timeout get k", false),
            ("--endpoint a:1 gte k", "gte k --endpoint a:1", false),
            // None of these may start a node.
            ("--endpoint a:1", "--endpoint a:1", false),
            ("--endpoint a:1 serve", "serve --endpoint a:1", false),
            ("--endpoint a:1 --port 1", "--port 1 --endpoint a:1", false),
        ] {
            let words = std::iter::once("kvstore").chain(typed.split(' ')).map(OsString::from);
            let (line, _) = reorder(&Cli::command(), words);
            assert_eq!(line[1..], expected.split(' ').collect::<Vec<_>>());
            assert_eq!(Cli::command().try_get_matches_from(line).is_ok(), is_valid, "{typed}");
        }
    }
}
