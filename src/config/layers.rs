//! Collects the layers that override the defaults as [`Item`]s, lowest precedence first: files,
//! environment variables, `SPRING_APPLICATION_JSON`, `--set` and command-line options.
//!
//! This module resolves names to keys and reports unknown names. Values are not parsed yet. The
//! `files` module reads files, and the `environment` module reads variables.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use super::Sources;
use super::names::{canonical, nearest, shown, strip_environment};
use super::placeholder;
use super::problem::{Origin, Problem};
use super::sanitize::unquoted;
use super::table::{FOREIGN, KEYS, REFUSED};
use super::value;
use super::yaml::{Entry, RawValue};

/// The top-level sections that kvstore owns. An unknown key in one of them prevents startup.
const SECTIONS: [&str; 3] = ["kvstore", "server", "logging"];

/// The reason given for ignoring a key that belongs to another application.
pub(super) const UNRELATED_KEY_REASON: &str = "not a kvstore key";

/// The variable that holds settings as a JSON object.
const JSON: &str = "SPRING_APPLICATION_JSON";

/// What a property name resolves to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Target {
    /// An index into [`KEYS`].
    Key(usize),
    /// The level of a logger, named by its Rust module path.
    Logger(String),
    /// A key that kvstore does not have, in canonical form.
    Foreign(String),
}

impl Target {
    /// Resolves a property name, such as the name in a placeholder.
    pub(super) fn named(name: &str) -> Self {
        let wanted = canonical(name);
        let index = KEYS.iter().position(|key| canonical(key.path) == wanted);
        index.map_or(Self::Foreign(wanted), Self::Key)
    }
}

/// One setting as given by one configuration source, such as a file or an environment variable.
#[derive(Debug, Clone)]
pub(super) struct Item {
    pub target: Target,
    pub origin: Origin,
    /// The key as it was written.
    pub key: String,
    pub text: String,
    /// For a key that kvstore does not have (`Target::Foreign`), the reason why it is ignored.
    pub ignored: Option<&'static str>,
}

/// The values of all layers, lowest precedence first, and the problems found in them.
#[derive(Default)]
pub(super) struct Layers {
    pub items: Vec<Item>,
    pub problems: Vec<Problem>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}

/// The classification of a property path.
enum PathKind {
    Target(Target, Option<&'static str>),
    /// A prefix of known keys, such as `kvstore.storage`.
    Section,
    Refused(&'static str),
    /// Another application's key, with the kvstore key that may have been intended.
    Own(Option<&'static str>),
    Unknown,
}

/// Spring properties that are set outside of files, and that select which files are read.
pub(super) struct SpringProperties<'a> {
    pub sources: &'a Sources,
    json: Vec<Entry>,
}

impl SpringProperties<'_> {
    /// Returns the value of the property `path` from the highest-precedence source that sets it to
    /// a non-empty value.
    pub(super) fn get(&self, path: &str) -> Option<(Origin, String)> {
        let name = canonical(path);
        let set = self.sources.set.iter().rev().filter_map(|assignment| assignment.split_once('='));
        let set = set.filter(|(key, _)| canonical(key.trim()) == name);
        let set = set.map(|(_, value)| (Origin::CommandLine("--set"), value.to_owned()));
        let json = self.json.iter().filter(|entry| canonical(&entry.path) == name);
        let json =
            json.filter_map(|entry| Some((Origin::Environment(JSON.into()), entry.value.text()?)));
        let variables = self.sources.environment.iter();
        let variables =
            variables.filter(|(variable, _)| strip_environment(variable, path) == Some(""));
        let variables = variables
            .map(|(variable, value)| (Origin::Environment(variable.clone()), value.clone()));
        let mut all = set.chain(json).chain(variables);
        all.find_map(|(origin, text)| {
            let text = unquoted(&text);
            (!text.is_empty()).then(|| (origin, text.to_owned()))
        })
    }
}

/// Returns the index of `path` in the key table. `path` must use the key's documented spelling.
pub(super) fn row(path: &str) -> Option<usize> {
    KEYS.iter().position(|key| key.path == path)
}

fn classify_path(path: &str) -> PathKind {
    let name = canonical(path);
    let below = |head: &str| {
        name.strip_prefix(&canonical(head))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    };
    if let Some(index) = KEYS.iter().position(|key| canonical(key.path) == name) {
        return PathKind::Target(Target::Key(index), None);
    }
    if let Some(logger) = path.splitn(3, '.').nth(2).filter(|_| name.starts_with("logging.level."))
    {
        let root = logger.eq_ignore_ascii_case("root");
        let target = match row("logging.level").filter(|_| root) {
            Some(index) => Target::Key(index),
            None => Target::Logger(logger.replace('.', "::")),
        };
        return PathKind::Target(target, None);
    }
    if let Some((_, why)) = REFUSED.iter().find(|(head, _)| below(head)) {
        return PathKind::Refused(why);
    }
    if let Some((_, why)) = FOREIGN.iter().find(|(head, _)| below(head)) {
        return PathKind::Target(Target::Foreign(name), Some(why));
    }
    let head = format!("{name}.");
    if KEYS.iter().any(|key| canonical(key.path).starts_with(&head)) {
        return PathKind::Section;
    }
    unrelated_or_unknown(path, &name)
}

/// Distinguishes another application's key from a misspelled kvstore key.
fn unrelated_or_unknown(path: &str, name: &str) -> PathKind {
    let root = name.split('.').next().unwrap_or_default();
    let near = nearest(root, SECTIONS.into_iter());
    let meant = nearest(&path.to_ascii_lowercase(), KEYS.iter().map(|key| key.path));
    let misspelled = near == Some("kvstore") || (near.is_some() && meant.is_some());
    if SECTIONS.contains(&root) || misspelled {
        return PathKind::Unknown;
    }
    let tail = format!(".{}", path.to_ascii_lowercase());
    PathKind::Own(meant.filter(|key| key.ends_with(&tail)))
}

impl Layers {
    /// Reads the settings from all configuration sources.
    pub(super) fn read(sources: &Sources) -> Self {
        let mut layers = Self::default();
        let json = layers.json(sources);
        let said = SpringProperties { sources, json };
        layers.files(&said);
        layers.environment(&sources.environment);
        // `spring.config.*` was already used to select the files.
        let json = said
            .json
            .into_iter()
            .filter(|entry| !canonical(&entry.path).starts_with("spring.config."));
        layers.entries(&|_| Origin::Environment(JSON.to_owned()), JSON, json.collect());
        for assignment in &sources.set {
            layers.assignment(assignment);
        }
        for (option, key, text) in &sources.options {
            let (target, key, text) = (Target::named(key), (*key).to_owned(), text.clone());
            let origin = Origin::CommandLine(option);
            layers.items.push(Item { target, origin, key, text, ignored: None });
        }
        layers.tls(sources);
        layers
    }

    pub(super) fn problem(
        &mut self,
        origin: Option<Origin>,
        key: &str,
        message: impl Into<String>,
    ) {
        self.problems.push(Problem {
            origin,
            key: shown(key).into_owned(),
            message: message.into(),
        });
    }

    /// Parses the settings in the `SPRING_APPLICATION_JSON` environment variable ([`JSON`]).
    fn json(&mut self, sources: &Sources) -> Vec<Entry> {
        let variable = sources.environment.iter().find(|(name, _)| name == JSON);
        let text = variable.map(|(_, value)| unquoted(value)).filter(|text| !text.is_empty());
        let Some(text) = text else { return Vec::new() };
        super::json::parse(text).unwrap_or_else(|why| {
            self.problem(Some(Origin::Environment(JSON.to_owned())), JSON, why);
            Vec::new()
        })
    }

    /// Adds the settings of one configuration document. `origin` converts a line number to the
    /// source location shown in messages, and `name` identifies the document in warnings.
    pub(super) fn entries(
        &mut self,
        origin: &dyn Fn(u64) -> Origin,
        name: &str,
        entries: Vec<Entry>,
    ) {
        let mut seen: HashMap<Target, u64> = HashMap::new();
        let mut own = BTreeSet::new();
        for Entry { path, line, value } in entries {
            let origin = origin(line);
            let (target, ignored) = match classify_path(&path) {
                PathKind::Section if value == RawValue::Nothing => continue,
                PathKind::Own(meant) => {
                    if let Some(meant) = meant {
                        let path = shown(&path);
                        self.warnings
                            .push(format!("{origin}: {path} is ignored; did you mean {meant}?"));
                    }
                    own.insert(path.split('.').next().unwrap_or_default().to_owned());
                    (Target::Foreign(canonical(&path)), Some(UNRELATED_KEY_REASON))
                }
                meaning => match self.resolve_target(meaning, &path, &origin) {
                    Some(known) => known,
                    None => continue,
                },
            };
            if let Some(first) = seen.insert(target.clone(), line).filter(|_| ignored.is_none()) {
                self.problem(Some(origin), &path, format!("is already set on line {first}"));
                continue;
            }
            let is_list = match &target {
                Target::Key(index) => KEYS[*index].is_list(),
                Target::Logger(_) => false,
                Target::Foreign(_) => true,
            };
            let text = match value {
                RawValue::Nothing => String::new(),
                RawValue::Text(text) => text,
                RawValue::List(items) if is_list => items.join(","),
                RawValue::Nested if ignored.is_some() => "[...]".to_owned(),
                RawValue::List(_) | RawValue::Nested => {
                    let wanted = if let Target::Key(index) = target {
                        KEYS[index].allowed()
                    } else {
                        "one value".to_owned()
                    };
                    self.problem(Some(origin), &path, format!("a list is not allowed: {wanted}"));
                    continue;
                }
            };
            self.items.push(Item { target, origin, key: path, text, ignored });
        }
        if !own.is_empty() {
            let own = own.into_iter().collect::<Vec<_>>().join(", ");
            self.warnings
                .push(format!("{name}: ignored the following unknown settings: {}", shown(&own)));
        }
    }

    /// Resolves the property name `path` to the setting that it refers to. Reports a configuration
    /// error if the name cannot be resolved.
    fn resolve_target(
        &mut self,
        meaning: PathKind,
        path: &str,
        origin: &Origin,
    ) -> Option<(Target, Option<&'static str>)> {
        let message = match meaning {
            PathKind::Target(target, ignored) => return Some((target, ignored)),
            PathKind::Refused(why) => format!("is not supported: {why}"),
            PathKind::Section => "is a section and takes no value".to_owned(),
            PathKind::Own(_) | PathKind::Unknown => {
                let names = KEYS.iter().map(|key| key.path);
                no_such("key", nearest(&path.to_ascii_lowercase(), names))
            }
        };
        self.problem(Some(origin.clone()), path, message);
        None
    }

    /// Reads one `--set key=value`.
    fn assignment(&mut self, assignment: &str) {
        let origin = Origin::CommandLine("--set");
        let Some((path, value)) = assignment.split_once('=') else {
            self.problem(Some(origin), assignment, "is not of the form key=value");
            return;
        };
        let path = path.trim();
        if canonical(path).starts_with("spring.config.") {
            // `spring.config.*` was already used to select the files.
            return;
        }
        if let Some((target, ignored)) = self.resolve_target(classify_path(path), path, &origin) {
            let (key, text) = (path.to_owned(), value.to_owned());
            self.items.push(Item { target, origin, key, text, ignored });
        }
    }

    /// Reports an error if any layer enables TLS through Spring's `server.ssl.*` keys. Ignoring
    /// them would leave traffic in plaintext that the operator believes is encrypted.
    fn tls(&mut self, sources: &Sources) {
        let is = |item: &Item, test: &dyn Fn(&str) -> bool| matches!(&item.target, Target::Foreign(name) if test(name));
        let switch =
            self.items.iter().rev().find(|item| is(item, &|name| name == "server.ssl.enabled"));
        let lookup = |name: &str| super::lookup(name, sources, &self.items);
        let switch = switch.and_then(|item| placeholder::resolve(&item.text, &lookup).ok());
        if switch.is_some_and(|text| value::switch(unquoted(&text)) == Some(false)) {
            return;
        }
        let asked = |item: &&Item| is(item, &|name| name.starts_with("server.ssl"));
        let asked: Vec<(Origin, String)> = self
            .items
            .iter()
            .filter(asked)
            .map(|item| (item.origin.clone(), item.key.clone()))
            .collect();
        for (origin, key) in asked {
            let message = "is not supported: TLS is configured with kvstore.security.dir; create its files with `kvstore cert create`";
            self.problem(Some(origin), &key, message);
        }
    }
}

/// Formats a `no such key` message, with a suggestion if there is one.
pub(super) fn no_such(what: &str, meant: Option<&str>) -> String {
    meant.map_or_else(
        || format!("no such {what}; `kvstore config` lists all keys"),
        |name| format!("no such {what}; did you mean {name}?"),
    )
}

/// Returns a function that maps a line number in `file` to its origin.
pub(super) fn line_of(file: &Path) -> impl Fn(u64) -> Origin {
    let file = file.to_path_buf();
    move |line| Origin::File(file.clone(), line)
}
