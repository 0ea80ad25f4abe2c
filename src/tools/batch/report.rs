//! Counts the events of an import, detects duplicate keys, and collects the messages for the user.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_128;

use super::event::{BadLine, Event, Position};
use super::hints::excerpt;
use super::options::InputOptions;
use crate::output::count;

/// Maximum number of keys that are remembered to detect duplicates. They take about 140 MB.
const KEYS_MAX: usize = 3_500_000;

/// Maximum number of messages about records, and of warnings.
pub(super) const MESSAGES_MAX: usize = 100;

#[derive(Default)]
pub(super) struct Report {
    pub(super) entries: u64,
    pub(super) duplicates: u64,
    pub(super) invalid: u64,
    pub(super) expired: u64,
    problems: Vec<BadLine>,
    warnings: Vec<String>,
    /// The first position of each key, by the key's hash.
    keys: HashMap<u128, Position>,
    /// The greatest key that did not fit into `keys`. A greater key cannot repeat such a key, so
    /// the check is complete for sorted input of any size, such as the output of `scan`.
    greatest_untracked: String,
    may_miss_duplicates: bool,
}

impl Report {
    pub(super) fn observe(&mut self, event: &Event) {
        match event {
            Event::Entry(position, entry) => {
                self.entries += 1;
                self.track(&entry.key, *position, KEYS_MAX);
            }
            Event::Expired => self.expired += 1,
            Event::Invalid(bad) => {
                self.invalid += 1;
                self.add_problem(bad.clone());
            }
            Event::Warning(warning) => {
                if self.warnings.len() < MESSAGES_MAX && !self.warnings.contains(warning) {
                    self.warnings.push(warning.clone());
                }
            }
        }
    }

    fn track(&mut self, key: &str, position: Position, keys_max: usize) {
        let hash = xxh3_128(key.as_bytes());
        if let Some(first) = self.keys.get(&hash) {
            let message = format!("duplicate key {:?}, first in {first}", excerpt(key));
            self.duplicates += 1;
            self.add_problem(position.bad(&message));
        } else if self.keys.len() < keys_max {
            self.keys.insert(hash, position);
        } else if key > self.greatest_untracked.as_str() {
            key.clone_into(&mut self.greatest_untracked);
        } else {
            self.may_miss_duplicates = true;
        }
    }

    fn add_problem(&mut self, problem: BadLine) {
        if self.problems.len() < MESSAGES_MAX {
            self.problems.push(problem);
        }
    }

    /// Returns the warnings and the problems of the input `name`, one per line.
    pub(super) fn messages(&self, name: &str) -> String {
        let mut lines = self.warnings.clone();
        if self.may_miss_duplicates {
            lines.push(format!("only the first {KEYS_MAX} keys were checked for duplicates; if a later key is repeated, its last value wins"));
        }
        lines.extend(self.problems.iter().map(|bad| bad.located(name)));
        let omitted = self.duplicates + self.invalid - self.problems.len() as u64;
        if omitted > 0 {
            lines.push(format!(
                "{name}: {} not shown",
                count(omitted, "more problem", "more problems")
            ));
        }
        lines.join("\n")
    }

    /// Returns the reason why the input must not be imported, if there is one.
    pub(super) fn rejection(&self, options: &InputOptions) -> Option<String> {
        // A misspelled --key makes every record invalid, and --skip-invalid must not hide that.
        if self.invalid > 0 && self.entries + self.expired == 0 && !options.is_native() {
            return Some("no valid records (check --key and --from, or fix the input)".to_owned());
        }
        let mut reasons = Vec::new();
        if self.invalid > 0 && !options.skip_invalid {
            let records = count(self.invalid, "invalid record", "invalid records");
            reasons.push(format!("{records} (fix the input, or add --skip-invalid)"));
        }
        if self.duplicates > 0 && options.rejects_duplicates() {
            let keys = count(self.duplicates, "duplicate key", "duplicate keys");
            reasons.push(format!("{keys} (choose a unique --key, or add --duplicates last)"));
        }
        (!reasons.is_empty()).then(|| reasons.join(" and "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_every_record_is_an_error() {
        let from = Some(crate::batch::options::Format::Consul);
        let options = InputOptions { from, skip_invalid: true, ..InputOptions::default() };
        for (entries, invalid, is_rejected) in [(0, 2, true), (1, 2, false), (0, 0, false)] {
            let report = Report { entries, invalid, ..Report::default() };
            assert_eq!(report.rejection(&options).is_some(), is_rejected, "{entries} {invalid}");
        }
    }

    #[test]
    fn incomplete_duplicate_check_is_reported() {
        for (keys, duplicates, warns) in
            [("a b c d", 0, false), ("b a c a", 1, false), ("a b c c", 0, true)]
        {
            let mut report = Report::default();
            for key in keys.split(' ') {
                report.track(key, Position { line: 1, column: 1 }, 2);
            }
            let warned = report.messages("input").contains("only the first");
            assert_eq!(
                (report.keys.len(), report.duplicates, warned),
                (2, duplicates, warns),
                "{keys}"
            );
        }
    }
}
