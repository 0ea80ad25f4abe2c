//! The definition of a configuration key: its path, type, bounds, default and one-line description.
//!
//! A key's row in [`table`](super::table) is the single source for parsing, validation,
//! environment variable names, the output of `kvstore config`, and the generated configuration
//! reference.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::sanitize::unquoted;
use super::settings::{Config, LogLevel};
use super::value;

/// A configuration key.
pub struct Key {
    /// The documented name, for example `kvstore.storage.data-dir`.
    pub path: &'static str,
    /// The text of the default value.
    pub default: &'static str,
    /// The documentation of the key, in one line.
    pub about: &'static str,
    /// True if the value is masked wherever it is shown.
    pub secret: bool,
    /// Alternative environment variable names, highest precedence first. The name derived from
    /// `path` overrides all of them.
    pub aliases: &'static [&'static str],
    pub(super) kind: Kind,
}

/// The type of a setting: its allowed values, and the setter that stores a parsed value in the
/// configuration. Bounds are inclusive, and the bounds of durations are in milliseconds.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Switch(fn(&mut Config, bool)),
    Count(u64, u64, fn(&mut Config, u64)),
    Size(u64, u64, fn(&mut Config, u64)),
    Duration(u64, u64, fn(&mut Config, Duration)),
    /// One of a fixed set of words, case-insensitive.
    Word(&'static [&'static str], fn(&mut Config, &str)),
    Level(fn(&mut Config, LogLevel)),
    Address(fn(&mut Config, IpAddr)),
    /// A path, and whether it is required.
    Path(bool, fn(&mut Config, Option<PathBuf>)),
    /// Text: a description of the allowed format, a validator and a setter.
    Text(&'static str, fn(&str) -> bool, fn(&mut Config, &str)),
    /// A list: a description of the allowed item format, an item validator and a setter.
    List(&'static str, fn(&str) -> bool, fn(&mut Config, Vec<String>)),
}

/// A validation error: a description of the allowed values, and a "did you mean" suggestion.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NotAllowed {
    pub allowed: String,
    pub suggestion: Option<String>,
}

impl Key {
    /// Sets the key's alternative environment variable names, highest precedence first.
    pub(super) const fn aliases(mut self, names: &'static [&'static str]) -> Self {
        self.aliases = names;
        self
    }

    /// Hides the key's value wherever it would be shown.
    pub(super) const fn secret(mut self) -> Self {
        self.secret = true;
        self
    }

    /// True if the value may be a list in YAML.
    pub(super) const fn is_list(&self) -> bool {
        matches!(self.kind, Kind::List(..))
    }

    /// True if the value is a list of paths.
    pub(super) fn is_path_list(&self) -> bool {
        self.is_list() && self.path.ends_with("-files")
    }

    /// True if the value is a path.
    pub(super) const fn is_path(&self) -> bool {
        matches!(self.kind, Kind::Path(..))
    }

    /// Describes the allowed values: `a size from 1B to 4KB`.
    pub fn allowed(&self) -> String {
        match &self.kind {
            Kind::Switch(_) => "true or false".to_owned(),
            Kind::Count(min, max, _) => format!("a whole number from {min} to {max}"),
            Kind::Size(min, max, _) => {
                format!("a size from {} to {}", show_size(*min), show_size(*max))
            }
            Kind::Duration(min, max, _) => {
                format!("a duration from {} to {}", show_duration(*min), show_duration(*max))
            }
            Kind::Word(words, _) => any_of(words),
            Kind::Level(_) => any_of(LogLevel::WORDS),
            Kind::Address(_) => "an IP address".to_owned(),
            Kind::Path(..) => "a path".to_owned(),
            Kind::Text(allowed, _, _) => (*allowed).to_owned(),
            Kind::List(allowed, _, _) => format!("a list, each item {allowed}"),
        }
    }

    /// Parses and validates `text`, and stores the value in `config`.
    pub(super) fn apply(&self, config: &mut Config, text: &str) -> Result<(), NotAllowed> {
        let within = |min: &u64, max: &u64, n: &u64| (*min..=*max).contains(n);
        let done = match &self.kind {
            Kind::Switch(put) => value::switch(text).map(|on| put(config, on)),
            Kind::Count(min, max, put) => {
                value::count(text).filter(|n| within(min, max, n)).map(|n| put(config, n))
            }
            Kind::Size(min, max, put) => {
                value::size(text).filter(|n| within(min, max, n)).map(|n| put(config, n))
            }
            // Spring ignores the case of a unit, so `5M` is five minutes.
            Kind::Duration(min, max, put) => value::duration(&text.to_ascii_lowercase(), "ms")
                .filter(|d| (u128::from(*min)..=u128::from(*max)).contains(&d.as_millis()))
                .map(|d| put(config, d)),
            Kind::Word(words, put) => words
                .iter()
                .find(|word| word.eq_ignore_ascii_case(text))
                .map(|word| put(config, word)),
            Kind::Level(put) => level(text).map(|level| put(config, level)),
            Kind::Address(put) => value::address(text).map(|address| put(config, address)),
            Kind::Path(must, put) => {
                let path = (!text.is_empty()).then(|| text.into());
                (path.is_some() || !must).then(|| put(config, path))
            }
            Kind::Text(_, check, put) => check(text).then(|| put(config, text)),
            Kind::List(_, check, put) => {
                let items: Vec<String> =
                    value::list(text).iter().map(|item| unquoted(item).to_owned()).collect();
                items.iter().all(|item| check(item)).then(|| put(config, items))
            }
        };
        done.ok_or_else(|| NotAllowed { allowed: self.allowed(), suggestion: self.suggest(text) })
    }

    /// Returns the allowed word that `text` is probably a misspelling of.
    fn suggest(&self, text: &str) -> Option<String> {
        let words = match &self.kind {
            Kind::Word(words, _) => words,
            Kind::Level(_) => LogLevel::WORDS,
            _ => return None,
        };
        super::names::nearest(&text.to_ascii_lowercase(), words.iter().copied()).map(str::to_owned)
    }
}

/// Parses a log level. Also accepts Spring's spellings, such as `WARN` and `FATAL`, and `false` for
/// `off`, because YAML 1.1 converts `off` to `false`.
pub(super) fn level(text: &str) -> Option<LogLevel> {
    match text.to_ascii_lowercase().as_str() {
        "fatal" => Some(LogLevel::Error),
        "warning" => Some(LogLevel::Warn),
        "false" => Some(LogLevel::Off),
        word => LogLevel::from_word(word),
    }
}

/// Formats `words` as a list of alternatives, for example `lsm, sled or memory`.
pub(super) fn any_of(words: &[&str]) -> String {
    match words.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
        _ => words.concat(),
    }
}

/// Formats a size in the largest unit that divides it exactly.
pub(super) fn show_size(bytes: u64) -> String {
    show(bytes, &[("TB", 1 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)], "B")
}

/// Formats a duration, given in milliseconds, in the largest unit that divides it exactly.
fn show_duration(millis: u64) -> String {
    show(millis, &[("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)], "ms")
}

fn show(number: u64, units: &[(&str, u64)], smallest: &str) -> String {
    let fits = |unit: u64| number >= unit && number.is_multiple_of(unit);
    units.iter().find(|(_, unit)| fits(*unit)).map_or_else(
        || format!("{number}{smallest}"),
        |(name, unit)| format!("{}{name}", number / unit),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_shown_in_the_largest_whole_unit() {
        assert_eq!(show_size(104_857_600), "100MB");
        assert_eq!(show_size(1_000), "1000B");
        assert_eq!(show_size(0), "0B");
        assert_eq!(show_duration(300_000), "5m");
        assert_eq!(show_duration(1_500), "1500ms");
    }

    #[test]
    fn words_are_joined_with_commas_and_or() {
        assert_eq!(any_of(&["a"]), "a");
        assert_eq!(any_of(&["a", "b"]), "a or b");
        assert_eq!(any_of(&["a", "b", "c"]), "a, b or c");
    }
}
