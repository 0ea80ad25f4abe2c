//! `man`: generates a manual page for each command from its `--help` text.
//!
//! The text after the options becomes the EXAMPLES section if it begins with "Examples:", and NOTES
//! otherwise. Lines indented by two spaces are printed verbatim. A line break after a period is
//! preserved.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use kvstore_tools::error::{Error, Result};

const SECTION: &str = "1";

/// The text with which a manual page refers to the rest of the documentation.
const MANUAL: &str = "the manual in the docs directory of the kvstore source tree";

/// Writes a page for `command` and for each visible command below it into `directory`.
pub(super) fn write(command: Command, directory: &Path) -> Result<()> {
    let mut command = command.disable_help_subcommand(true);
    command.build();
    fs::create_dir_all(directory)
        .and_then(|()| write_pages(&command, None, directory))
        .map_err(|error| Error::Failed(format!("{}: {error}", directory.display())))
}

fn write_pages(command: &Command, parent: Option<&str>, directory: &Path) -> io::Result<()> {
    let name = name(command);
    fs::write(directory.join(format!("{name}.{SECTION}")), page(command, parent)?)?;
    visible(command).try_for_each(|below| write_pages(below, Some(name), directory))
}

/// Returns `kvstore-shard-list` for `kvstore shard list`.
fn name(command: &Command) -> &str {
    command.get_display_name().unwrap_or_else(|| command.get_name())
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn page(command: &Command, parent: Option<&str>) -> io::Result<Vec<u8>> {
    let built = kvstore_server::monitoring::build_stamp::current()
        .time
        .split('T')
        .next()
        .filter(|date| *date != kvstore_server::monitoring::build_stamp::UNKNOWN);
    let man = Man::new(command.clone().subcommand_help_heading("COMMANDS"))
        .title(name(command).to_uppercase())
        .section(SECTION)
        .date(built.unwrap_or_default())
        .source(concat!("kvstore ", env!("CARGO_PKG_VERSION")))
        .manual("kvstore");

    let mut page = Vec::new();
    man.render_title(&mut page)?;
    let mut layout = Roff::new();
    // Disable hyphenation and justification, which would break up commands and options.
    layout.control("nh", []).control("ad", ["l"]);
    layout.to_writer(&mut page)?;

    man.render_name_section(&mut page)?;
    synopsis(command).to_writer(&mut page)?;
    if command.get_arguments().any(|argument| !argument.is_hide_set()) {
        man.render_options_section(&mut page)?;
    }
    if visible(command).next().is_some() {
        man.render_subcommands_section(&mut page)?;
    }

    let mut rest = Roff::new();
    if let Some(help) = command.get_after_long_help().or(command.get_after_help()) {
        notes(&help.to_string(), &mut rest);
    }
    rest.control("SH", ["SEE ALSO"]);
    if let Some(parent) = parent {
        rest.text([bold(parent), roman(format!("({SECTION}),"))]);
    }
    rest.text([roman(MANUAL)]);
    rest.to_writer(&mut page)?;
    Ok(page)
}

/// Returns the line or lines of "Usage" in `--help`.
fn synopsis(command: &Command) -> Roff {
    let mut synopsis = Roff::new();
    synopsis.control("SH", ["SYNOPSIS"]);
    let usage = command.clone().render_usage().to_string();
    for line in usage.trim_start_matches("Usage:").lines().map(str::trim) {
        let (name, arguments) = line.split_at(command.get_bin_name().map_or(0, str::len));
        synopsis.text([bold(name), roman(arguments)]).control("br", []);
    }
    synopsis
}

/// Adds the text that `--help` prints below the options.
fn notes(help: &str, page: &mut Roff) {
    let examples = help.strip_prefix("Examples:\n");
    page.control("SH", [if examples.is_some() { "EXAMPLES" } else { "NOTES" }]);
    let mut verbatim = false;
    for line in examples.unwrap_or(help).lines() {
        if verbatim != line.starts_with("  ") {
            verbatim = !verbatim;
            page.control(if verbatim { "PP" } else { "fi" }, []);
            page.control(if verbatim { "nf" } else { "PP" }, []);
        }
        if line.is_empty() {
            page.control("PP", []);
        } else {
            page.text([roman(line)]);
        }
        if line.ends_with('.') && !verbatim {
            page.control("br", []);
        }
    }
    if verbatim {
        page.control("fi", []);
    }
}
