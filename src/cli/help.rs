//! Groups the commands in `kvstore --help` by topic. clap itself has only one list of subcommands.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Run", &["serve", "dev", "test-server"]),
    (
        "Read and write",
        &[
            "put",
            "get",
            "patch",
            "touch",
            "delete",
            "txn",
            "batch",
            "range",
            "scan",
            "count",
            "aggregate",
            "watch",
            "index",
            "history",
            "rollback",
            "quota",
        ],
    ),
    ("Coordinate", &["lease", "lock", "queue", "feed"]),
    (
        "Monitor",
        &["status", "health", "top", "doctor", "events", "stats", "slow", "usage", "activity"],
    ),
    ("Manage the cluster", &["node", "shard", "cluster", "backup", "compact", "flush", "engine"]),
    ("Security", &["user", "role", "token", "whoami", "cert"]),
    ("Tools", &["config", "etcd", "bench", "completions", "man"]),
];

/// Replaces the command list in the help of the top-level `command` with a grouped one.
pub(super) fn grouped(command: Command) -> Command {
    let (heading, literal) =
        (command.get_styles().get_header(), command.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = writeln!(template, "\n{heading}{title}:{heading:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_default(ToString::to_string);
            let _ = writeln!(template, "  {literal}{name:<12}{literal:#} {about}");
        }
    }
    let _ = write!(template, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = Cli::command();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }
}
