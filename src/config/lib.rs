//! Configuration loading: merges files, environment variables and command-line options into one
//! typed [`NodeSettings`].
//!
//! The layers are, from lowest to highest precedence: defaults, `application.yml`,
//! `application-{profile}.yml`, environment variables, `SPRING_APPLICATION_JSON`, `--set`, and
//! options such as `--port`. Files are located, ordered and parsed as in Spring Boot 3, so that
//! the configuration of the Java system that kvstore replaces keeps working.
//!
//! All keys are defined in one table ([`KEYS`]). Unknown keys, invalid values and conflicting
//! settings prevent startup, and are all reported together.
//!
//! Loading is synchronous, and runs before anything else starts. The caller passes in the
//! environment and the working directory, so that tests need no global state.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

mod cgroups;
mod check;
mod environment;
mod etcd;
mod files;
mod heartbeat;
mod json;
mod keys;
mod layers;
mod locations;
mod log_file;
mod memory;
mod names;
mod placeholder;
mod problem;
mod profiles;
mod properties;
mod sanitize;
mod settings;
mod table;
#[cfg(test)]
mod tests;
pub mod traces;
mod value;
mod volume;
mod yaml;

pub use cgroups::cores;
pub use etcd::EtcdSettings;
pub use keys::Key;
use layers::{Item, Layers, Target, row};
use memory::DerivedSetting;
pub use memory::{DetectedMemory, Memory, memory};
pub use names::environment_name;
pub use problem::{ConfigError, Origin, Problem};
pub use settings::{
    Backup, Check, ClientCertificates, Cluster, Compaction, Config, Cors, Engine, Grpc, HashRing,
    Http2, InitialState, Jwt, Limits, LogFormat, LogLevel, Logging, Member, Node, Raft, Renew,
    Sampler, Server, Shutdown, SplitMode, Storage, SyncMode, TraceProtocol, Traces,
};
pub use table::{KEYS, REPLICATION_FACTOR_MAX};
pub use value::{duration, endpoint, size};

/// Environment variables that share the server's `KVSTORE_` prefix, but configure the CLI and
/// clients.
pub const CLIENT_ENVIRONMENT: &[&str] = &[
    "KVSTORE_ENDPOINT",
    "KVSTORE_ENDPOINTS",
    "KVSTORE_HTTP",
    "KVSTORE_OUTPUT",
    "KVSTORE_TIMEOUT",
    "KVSTORE_CONFIG",
    "KVSTORE_PROFILE",
    "KVSTORE_LOCK_KEY",
    "KVSTORE_LOCK_LEASE",
    "KVSTORE_LOCK_TOKEN",
    "KVSTORE_JOB_ID",
    "KVSTORE_JOB_DELIVERY",
    "KVSTORE_JOB_CLAIM",
];

/// The prefix of environment variables that are reserved for tests.
pub const TEST_ENVIRONMENT: &str = "KVSTORE_TEST_";

/// Shown in place of a secret.
pub const MASK: &str = "******";

/// The sources of a configuration.
#[derive(Clone, Default)]
pub struct Sources {
    /// The directory that is searched for `application.yml` when `file` is unset, and against which
    /// a relative `file` is resolved.
    pub working_dir: PathBuf,
    /// `--config FILE`; it must exist.
    pub file: Option<PathBuf>,
    /// `--profile A,B`; overrides `SPRING_PROFILES_ACTIVE`.
    pub profile: Option<String>,
    /// `--set key=value`, in order.
    pub set: Vec<String>,
    /// Command-line options that each set one key, as (option, key, value). They override `set`.
    pub options: Vec<(&'static str, &'static str, String)>,
    /// The environment variables, as returned by [`environment()`].
    pub environment: Vec<(String, String)>,
    /// The available memory, as detected by [`memory()`]. `None` assumes that there is enough.
    pub memory: Option<DetectedMemory>,
}

impl Sources {
    /// Returns the value of the environment variable `name`, unless it is unset or empty.
    fn variable(&self, name: &str) -> Option<&str> {
        let found = self.environment.iter().find(|(variable, _)| variable == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }
}

/// An effective value, for display. A secret's value is replaced with [`MASK`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The setting's name as documented, for example `kvstore.storage.data-dir`.
    pub key: String,
    /// The setting's value, as unparsed text.
    pub value: String,
    /// The source of the value.
    pub origin: Origin,
    /// For a key of the legacy Java system, the reason why it has no effect.
    pub ignored: Option<&'static str>,
}

/// The complete, valid configuration of a node, with the origin of each value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSettings {
    /// The typed values.
    pub config: Config,
    /// All values as text with their origin: the keys in the order of [`KEYS`], then loggers, then
    /// ignored keys.
    pub listing: Vec<Setting>,
    /// Informational messages to log, such as the files that were read.
    pub notes: Vec<String>,
    /// Warnings to log about values that may not do what the user intended.
    pub warnings: Vec<String>,
}

impl Default for NodeSettings {
    /// Returns the documented defaults.
    fn default() -> Self {
        Self {
            config: Config::default(),
            listing: listing(HashMap::new()),
            notes: Vec::new(),
            warnings: Vec::new(),
        }
    }
}

impl NodeSettings {
    /// True unless the user has set `key`. A value that the node derives counts as a default.
    pub fn is_default(&self, key: &str) -> bool {
        let index = row(key).expect("the table has the key");
        matches!(self.listing[index].origin, Origin::Default | Origin::Found(_))
    }
}

/// Returns this process's environment variables. Skips names that are not valid UTF-8, because they
/// cannot match a key.
pub fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        })
        .collect()
}

/// Loads and validates the configuration from all layers. On failure, the error lists every
/// problem.
pub fn load_settings(sources: &Sources) -> Result<NodeSettings, ConfigError> {
    let Layers { items, mut problems, notes, mut warnings } = Layers::read(sources);
    let mut settings = NodeSettings::default();
    let mut bad: HashSet<Target> = HashSet::new();
    let last: HashMap<Target, usize> =
        items.iter().enumerate().map(|(index, item)| (item.target.clone(), index)).collect();
    let lookup = |name: &str| lookup(name, sources, &items);

    let mut values: HashMap<Target, Setting> = HashMap::new();
    for (index, item) in items.iter().enumerate() {
        let effective = last.get(&item.target) == Some(&index);
        // An unresolved placeholder is not an error if a later layer overrides the value.
        let resolved = match placeholder::resolve(&item.text, &lookup) {
            Err(_) if !effective => continue,
            // An unresolved placeholder is also allowed in an ignored key, because its value is
            // never read.
            Err(_) if item.ignored.is_some() => Ok(item.text.clone()),
            other => other,
        };
        let resolved = resolved.and_then(|text| {
            if effective { normalize_value(item, text, sources, &mut warnings) } else { Ok(text) }
        });
        match resolved.and_then(|text| apply(&mut settings.config, item, &text).map(|()| text)) {
            Ok(_) if item.ignored == Some(layers::UNRELATED_KEY_REASON) => {}
            Ok(text) => {
                values.insert(item.target.clone(), setting(item, &text));
            }
            // An OpenTelemetry variable never prevents startup, even with an unresolved placeholder.
            Err(message) if item.key.starts_with("OTEL_") => {
                warnings.push(format!("{} has no effect: {message}", item.origin));
            }
            Err(message) => {
                bad.insert(item.target.clone());
                let (origin, key) = (Some(item.origin.clone()), item.key.clone());
                problems.push(Problem { origin, key, message });
            }
        }
    }

    traces::resolve(&mut settings.config.traces, &mut values, sources, &mut warnings);

    let is_set = |key: &str| row(key).is_some_and(|index| last.contains_key(&Target::Key(index)));
    let budgets = memory::derive_budgets(&settings.config, sources.memory, is_set);
    let heartbeat = heartbeat::derive(&settings.config, is_set);
    for DerivedSetting { key, text, origin } in budgets.into_iter().chain(heartbeat) {
        let index = row(key).expect("the table has the key");
        KEYS[index]
            .apply(&mut settings.config, &text)
            .expect("derived values are within the bounds of their keys");
        let setting = Setting { key: key.to_owned(), value: text, origin, ignored: None };
        values.insert(Target::Key(index), setting);
    }
    warnings.extend(memory::warn(&settings.config, sources.memory));

    let is_bad = |key: &str| row(key).is_some_and(|index| bad.contains(&Target::Key(index)));
    let mut conflicts = check::conflicts(&settings.config, &is_bad);
    if conflicts.is_empty() && !is_bad("kvstore.cluster.secret-file") {
        conflicts.extend(check::read_secret(&mut settings.config, &sources.working_dir).err());
    }
    for (key, message) in conflicts {
        let value = row(key).and_then(|index| values.get(&Target::Key(index)));
        let origin = Some(value.map_or(Origin::Default, |setting| setting.origin.clone()));
        problems.push(Problem { origin, key: key.to_owned(), message });
    }
    if !problems.is_empty() {
        return Err(ConfigError { problems });
    }

    log_file::resolve(&mut settings.config, &sources.working_dir, is_set);

    let settings = NodeSettings { listing: listing(values), notes, warnings, ..settings };
    if settings.config.etcd.enabled { settings.with_etcd_defaults() } else { Ok(settings) }
}

/// Resolves a placeholder name to an environment variable, or else to a key's value in any layer,
/// or else to the key's default.
fn lookup(name: &str, sources: &Sources, items: &[Item]) -> Option<String> {
    let variable = sources.environment.iter().find(|(variable, _)| variable == name);
    if let Some((_, value)) = variable {
        return Some(value.clone());
    }
    let target = Target::named(name);
    let given = items.iter().rev().find(|item| item.target == target).map(|item| item.text.clone());
    given.or_else(|| match target {
        Target::Key(index) => Some(KEYS[index].default.to_owned()),
        _ => java_property(name, sources),
    })
}

/// Emulates the Java system properties that Spring configuration files commonly reference.
fn java_property(name: &str, sources: &Sources) -> Option<String> {
    let variable = |name: &str| sources.variable(name).map(str::to_owned);
    match name {
        "user.home" => variable("HOME"),
        "user.name" => variable("USER"),
        "user.dir" => Some(sources.working_dir.display().to_string()),
        "java.io.tmpdir" => variable("TMPDIR").or_else(|| Some("/tmp".to_owned())),
        "file.separator" => Some("/".to_owned()),
        _ => None,
    }
}

/// Normalizes a value: strips surrounding quotes, and expands the home directory in a path.
fn normalize_value(
    item: &Item,
    text: String,
    sources: &Sources,
    warnings: &mut Vec<String>,
) -> Result<String, String> {
    let Target::Key(index) = &item.target else {
        return Ok(if item.ignored.is_some() {
            text
        } else {
            sanitize::unquoted(&text).to_owned()
        });
    };
    let (key, literal) = (&KEYS[*index], text.trim());
    let plain = sanitize::unquoted(literal);
    if key.secret {
        if plain != literal {
            // Keep the quotes, because other nodes may treat them as part of the secret, and
            // stripping them here would break peer authentication.
            let path = key.path;
            warnings.push(format!(
                "{}: {path} has quotes around it, which are kept as part of the value",
                item.origin
            ));
        }
        return Ok(text);
    }
    if key.is_path_list() {
        let expand = |item: &String| sanitize::path(item, sources.variable("HOME"));
        let paths: Result<Vec<_>, _> = value::list(plain).iter().map(expand).collect();
        return paths.map(|paths| paths.join(","));
    }
    if !key.is_path() {
        return Ok(plain.to_owned());
    }
    let path = sanitize::path(literal, sources.variable("HOME"));
    if path.as_deref() != Ok(literal) && sources.working_dir.join(literal).exists() {
        // The unexpanded path (such as `~/kv`) exists. Keep using it, because an earlier release
        // did not expand paths and may have stored data there.
        let (origin, path) =
            (&item.origin, path.unwrap_or_else(|_| "the intended path".to_owned()));
        warnings.push(format!(
            "{origin}: {} uses the path {literal} without expanding it, because that literal path exists; move its contents to {path}",
            key.path
        ));
        return Ok(literal.to_owned());
    }
    path
}

/// Parses and validates the value `text` of one setting, and stores it in `config`.
fn apply(config: &mut Config, item: &Item, text: &str) -> Result<(), String> {
    let refuse = |secret: bool, not: keys::NotAllowed| {
        let value =
            if secret { "the value".to_owned() } else { format!("\"{}\"", names::shown(text)) };
        let meant = not.suggestion.map_or_default(|word| format!("; did you mean {word}?"));
        format!("{value} is not allowed: {}{meant}", not.allowed)
    };
    match &item.target {
        Target::Key(index) => {
            let key = &KEYS[*index];
            key.apply(config, text.trim()).map_err(|not| refuse(key.secret, not))
        }
        Target::Logger(logger) => {
            let level = keys::level(text.trim()).ok_or_else(|| {
                let suggestion =
                    names::nearest(&text.to_ascii_lowercase(), LogLevel::WORDS.iter().copied());
                let allowed = keys::any_of(LogLevel::WORDS);
                refuse(
                    false,
                    keys::NotAllowed { allowed, suggestion: suggestion.map(str::to_owned) },
                )
            })?;
            config.logging.levels.retain(|(known, _)| known != logger);
            config.logging.levels.push((logger.clone(), level));
            Ok(())
        }
        Target::Foreign(_) => Ok(()),
    }
}

/// Builds the displayed setting for a value, masking secrets.
fn setting(item: &Item, text: &str) -> Setting {
    let (key, secret) = match &item.target {
        Target::Key(index) => (KEYS[*index].path.to_owned(), KEYS[*index].secret),
        Target::Logger(logger) => (format!("logging.level.{logger}"), false),
        // Also mask secrets in ignored keys, such as the legacy system's datasource passwords.
        Target::Foreign(_) => (item.key.clone(), names::sounds_secret(&item.key)),
    };
    let value = if secret && !text.is_empty() { MASK.to_owned() } else { text.to_owned() };
    Setting { key, value, origin: item.origin.clone(), ignored: item.ignored }
}

/// Lists all keys in table order, followed by loggers and then ignored keys, each sorted by name.
fn listing(mut values: HashMap<Target, Setting>) -> Vec<Setting> {
    let mut settings: Vec<Setting> = KEYS
        .iter()
        .enumerate()
        .map(|(index, key)| {
            values.remove(&Target::Key(index)).unwrap_or_else(|| Setting {
                key: key.path.to_owned(),
                value: key.default.to_owned(),
                origin: Origin::Default,
                ignored: None,
            })
        })
        .collect();
    let mut rest: Vec<Setting> = values.into_values().collect();
    rest.sort_by(|a, b| (a.ignored.is_some(), &a.key).cmp(&(b.ignored.is_some(), &b.key)));
    settings.append(&mut rest);
    settings
}
