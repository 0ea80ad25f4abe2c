//! Formats the options of suggested commands, so that they can be pasted into a shell.

use std::fmt;

use kvstore_tools::error::write_command;

/// An option's name and its value, which is quoted.
pub(super) struct ShellOption<'a>(pub(super) &'a str, pub(super) &'a str);

impl fmt::Display for ShellOption<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(name, value) = self;
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        write_command(f, &format!("--{name}{separator}'{}'", value.replace('\'', r"'\''")))
    }
}

/// Returns the option that selects the keys with `prefix`.
pub(super) fn prefix_option(prefix: &str) -> String {
    if prefix.is_empty() { "--all".to_owned() } else { ShellOption("prefix", prefix).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_cannot_escape_its_quotes() {
        assert_eq!(prefix_option(""), "--all");
        assert_eq!(prefix_option("-it's $x\n"), r"--prefix='-it'\''s $x'$'\x0a'''");
    }
}
