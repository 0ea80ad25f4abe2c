//! The environment variable layer: supports Spring's relaxed names, aliases and indexed list
//! elements.

use super::keys::Key;
use super::layers::{Item, Layers, Target, no_such};
use super::names::{environment_name, is_service_link, nearest, strip_environment};
use super::problem::Origin;
use super::sanitize::unquoted;
use super::table::KEYS;
use super::{CLIENT_ENVIRONMENT, Config, TEST_ENVIRONMENT, traces};

/// Maximum number of elements in a list given as `NAME_0`, `NAME_1`, ...
const LIST_ITEMS_MAX: usize = 1_024;

/// The only variable that counts when it is empty, with which an image or a service disables the
/// default log file.
const LOG_DIRECTORY: &str = "LOGGING_FILE_PATH";

impl Layers {
    /// Reads the variables that correspond to keys. Empty variables count as unset, because
    /// `NAME: ${NAME}` in a Compose file produces an empty variable when `NAME` is unset.
    pub(super) fn environment(&mut self, variables: &[(String, String)]) {
        let mut variables: Vec<&(String, String)> = variables
            .iter()
            .filter(|(name, value)| !unquoted(value).is_empty() || name == LOG_DIRECTORY)
            .filter(|(name, value)| !is_service_link(name, value))
            .collect();
        variables.sort();
        let mut known = vec![false; variables.len()];
        for (index, key) in KEYS.iter().enumerate() {
            self.environment_key(index, key, &variables, &mut known);
        }
        for ((name, value), known) in variables.into_iter().zip(known) {
            if !known {
                self.environment_other(name, value);
            }
        }
    }

    /// Reads one setting from the environment. In order of precedence, the value comes from the
    /// setting's own variable `NAME`, from the list elements `NAME_0`, `NAME_1`, ..., or from an
    /// alias of the variable.
    fn environment_key(
        &mut self,
        index: usize,
        key: &Key,
        variables: &[&(String, String)],
        known: &mut [bool],
    ) {
        let mut whole: Vec<(&str, String)> = Vec::new();
        let mut elements: Vec<(usize, &str, &str)> = Vec::new();
        let mut aliases: Vec<(&str, String)> = Vec::new();
        for (position, (name, value)) in variables.iter().enumerate() {
            let element = |rest: &str| rest.strip_prefix('_')?.parse::<usize>().ok();
            match strip_environment(name, key.path) {
                Some("") => whole.push((name, value.clone())),
                Some(rest) if key.is_list() && element(rest).is_some() => {
                    elements.push((element(rest).unwrap_or(0), name, value));
                }
                Some(rest) if key.path == "logging.level" && rest.eq_ignore_ascii_case("_root") => {
                    whole.push((name, value.clone()));
                }
                _ if key.aliases.contains(&name.as_str()) => {
                    let text = traces::translate(name, value, &mut self.warnings);
                    aliases.extend(text.map(|text| (name.as_str(), text)));
                }
                _ => continue,
            }
            known[position] = true;
        }
        elements.sort_unstable();
        if let Some((_, first, _)) = elements.first() {
            let in_order =
                elements.iter().enumerate().all(|(wanted, (found, ..))| wanted == *found);
            if !in_order || elements.len() > LIST_ITEMS_MAX {
                self.environment_problem(
                    first,
                    "the variables of a list must be numbered from _0 without gaps",
                );
                return;
            }
            let values: Vec<&str> = elements.iter().map(|(_, _, value)| *value).collect();
            whole.push((first, values.join(",")));
        }
        if let [(first, a), .., (second, b)] = whole.as_slice()
            && a != b
        {
            self.environment_problem(
                second,
                &format!("contradicts {first}, which sets the same configuration key"),
            );
            return;
        }
        let rank = |name: &str| key.aliases.iter().position(|alias| *alias == name);
        aliases.retain(|(name, text)| self.is_meant_for_this_program(name, key, text));
        let alias = aliases.into_iter().min_by_key(|(name, _)| rank(name));
        if let Some((name, text)) = whole.into_iter().next().or(alias) {
            let origin = Origin::Environment(name.to_owned());
            let (target, key) = (Target::Key(index), name.to_owned());
            self.items.push(Item { target, origin, key, text, ignored: None });
        }
    }

    /// Returns false, with a warning, for an OpenTelemetry variable whose value is not supported.
    /// Such variables may be set for every process on the machine, so they must not prevent
    /// startup.
    fn is_meant_for_this_program(&mut self, name: &str, key: &Key, text: &str) -> bool {
        let is_legal =
            !name.starts_with("OTEL_") || key.apply(&mut Config::default(), unquoted(text)).is_ok();
        if !is_legal {
            let allowed = key.allowed();
            self.warnings
                .push(format!("environment {name} has no effect: its value must be {allowed}"));
        }
        is_legal
    }

    /// Handles an environment variable that matches no known configuration key.
    fn environment_other(&mut self, name: &str, value: &str) {
        if let Some(logger) =
            strip_environment(name, "logging.level.").filter(|rest| !rest.is_empty())
        {
            // As in Spring, the logger name is lowercased and `_` stands for a dot.
            let target = Target::Logger(logger.to_lowercase().replace('_', "::"));
            let origin = Origin::Environment(name.to_owned());
            let (key, text) = (name.to_owned(), value.to_owned());
            self.items.push(Item { target, origin, key, text, ignored: None });
            return;
        }
        if let Some(rest) = strip_environment(name, "server.ssl.") {
            let key = format!("server.ssl.{}", rest.to_lowercase().replace('_', ""));
            let (target, origin) = (Target::Foreign(key), Origin::Environment(name.to_owned()));
            let (key, text) = (name.to_owned(), value.to_owned());
            self.items.push(Item {
                target,
                origin,
                key,
                text,
                ignored: Some("TLS is configured with kvstore.security.dir"),
            });
            return;
        }
        let upper = name.to_ascii_uppercase();
        let names: Vec<String> = KEYS.iter().map(|key| environment_name(key.path)).collect();
        let meant = nearest(&upper, names.iter().map(String::as_str));
        let ours = upper.starts_with("KVSTORE_")
            && !upper.starts_with(TEST_ENVIRONMENT)
            && !CLIENT_ENVIRONMENT.contains(&upper.as_str());
        if ours {
            self.environment_problem(name, &no_such("key", meant));
        } else if let Some(meant) = meant
            && ["SERVER_", "LOGGING_"].iter().any(|section| upper.starts_with(section))
        {
            // Warn instead of failing startup, because other programs also use environment
            // variables with these prefixes.
            self.warnings.push(format!("environment {name} has no effect; did you mean {meant}?"));
        } else if upper == "MANAGEMENT_SERVER_PORT" {
            self.warnings.push(format!(
                "environment {name} has no effect: /actuator is served on server.port"
            ));
        }
    }

    fn environment_problem(&mut self, name: &str, message: &str) {
        self.problem(Some(Origin::Environment(name.to_owned())), name, message);
    }
}
