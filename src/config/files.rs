//! The configuration file layer: decides which files are read, in which order, and which of their
//! documents are active.
//!
//! The precedence is Spring Boot's. Within a location group, the base files come first, then
//! the files of each profile. A later document in a file overrides an earlier one, and an
//! imported file overrides the importing document. File size is limited by [`FILE_BYTES_MAX`]
//! and import depth by [`IMPORTS_MAX`].

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use kvstore_core::text::{self, UTF_8};

use super::layers::{Item, Layers, SpringProperties, Target, line_of};
use super::locations::{self, Location};
use super::names::{canonical, shown};
use super::problem::Origin;
use super::yaml::{Entry, YamlError};
use super::{placeholder, profiles, properties, sanitize, value, yaml};

/// Maximum size of a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Maximum depth of nested imports, which also stops import cycles.
const IMPORTS_MAX: usize = 8;

/// The environment variables by which Spring Boot detects each cloud platform.
const PLATFORMS: [(&str, &str); 4] = [
    ("kubernetes", "KUBERNETES_SERVICE_HOST"),
    ("cloudfoundry", "VCAP_APPLICATION"),
    ("heroku", "DYNO"),
    ("azureappservice", "WEBSITE_SITE_NAME"),
];

/// One document of a configuration file. A file may hold several documents, which in YAML are
/// separated by `---`.
struct Document {
    file: PathBuf,
    entries: Vec<Entry>,
}

impl Document {
    /// Returns the line number and list items of a Spring property.
    fn property(&self, path: &str) -> Option<(u64, Vec<String>)> {
        let entry = self.entries.iter().find(|entry| canonical(&entry.path) == path)?;
        let items = value::list(&entry.value.text()?);
        Some((entry.line, items)).filter(|(_, items)| !items.is_empty())
    }

    /// Returns the Spring profile expressions (such as `prod & !eu`) of this configuration
    /// document. The document's settings apply if any expression is true.
    fn condition(&self) -> Option<(u64, Vec<String>)> {
        // `spring.profiles` is the name used by Spring Boot 2.
        self.property("spring.config.activate.onprofile")
            .or_else(|| self.property("spring.profiles"))
    }

    fn item(&self, entry: &Entry) -> Option<Item> {
        let (target, origin) = (Target::named(&entry.path), line_of(&self.file)(entry.line));
        Some(Item {
            target,
            origin,
            key: entry.path.clone(),
            text: entry.value.text()?,
            ignored: None,
        })
    }
}

/// The inputs that decide which files are read and which documents are active.
struct FileSelection<'a> {
    said: &'a SpringProperties<'a>,
    names: Vec<String>,
    profiles: Vec<String>,
}

impl Layers {
    /// Finds and reads all configuration files.
    pub(super) fn files(&mut self, said: &SpringProperties<'_>) {
        let groups = self.location_groups(said);
        let names = said.get("spring.config.name").map(|(_, text)| value::list(&text));
        let names = names.unwrap_or_else(|| vec!["application".to_owned()]);
        let mut choice = FileSelection { said, names, profiles: Vec::new() };
        let plain: Vec<Vec<Document>> =
            groups.iter().map(|group| self.documents(&choice, group, None)).collect();
        if plain.iter().all(Vec::is_empty) && self.problems.is_empty() {
            let (names, directory) = (choice.names.join(", "), said.sources.working_dir.display());
            self.notes.push(format!("no {names}.yml in {directory}: defaults are used"));
        }
        choice.profiles = self.profiles(said, &plain);
        // Do not report a profile's file as missing if a base file, such as `application.yml`, has
        // a section for that profile.
        let conditions = plain.iter().flatten().filter_map(Document::condition);
        let mut known: Vec<String> = conditions.flat_map(|(_, expressions)| expressions).collect();
        for (group, documents) in groups.iter().zip(plain) {
            self.add_documents(&choice, documents, 0);
            for profile in choice.profiles.clone() {
                let documents = self.documents(&choice, group, Some(&profile));
                if !documents.is_empty() {
                    known.push(profile);
                }
                self.add_documents(&choice, documents, 0);
            }
        }
        for profile in choice.profiles.iter().filter(|profile| *profile != "default") {
            if !known.iter().any(|expression| profiles::mentions(expression, profile)) {
                let directory = said.sources.working_dir.display();
                self.warnings
                    .push(format!("profile {profile} has no configuration file in {directory}"));
            }
        }
    }

    /// Returns the groups of directories and files to search for configuration, lowest precedence
    /// first.
    fn location_groups(&mut self, said: &SpringProperties<'_>) -> Vec<Vec<Location>> {
        let working_dir = &said.sources.working_dir;
        let location = said.get("spring.config.location");
        let mut groups = if let Some(file) = &said.sources.file {
            if let Some((origin, _)) = &location {
                self.warnings.push(format!(
                    "{origin} has no effect: --config already selects the configuration file"
                ));
            }
            let home = said.sources.variable("HOME");
            let text = file.to_string_lossy();
            let exists = working_dir.join(file).exists();
            match sanitize::path(&text, home).ok().filter(|_| !exists) {
                Some(path) => vec![vec![Location::Chosen(path.into())]],
                None => vec![vec![Location::Chosen(file.clone())]],
            }
        } else {
            match location {
                Some((origin, text)) => {
                    self.parse_locations(working_dir, &origin, "spring.config.location", &text)
                }
                None => self.parse_locations(working_dir, &Origin::Default, "", locations::DEFAULT),
            }
        };
        let more = "spring.config.additional-location";
        if let Some((origin, text)) = said.get(more) {
            groups.extend(self.parse_locations(working_dir, &origin, more, &text));
        }
        groups
    }

    /// Reads a list of locations, relative to `directory`.
    fn parse_locations(
        &mut self,
        directory: &Path,
        origin: &Origin,
        key: &str,
        text: &str,
    ) -> Vec<Vec<Location>> {
        let mut skipped = Vec::new();
        let groups = locations::groups(text, directory, &mut |why| skipped.push(why));
        self.warnings.extend(skipped.into_iter().map(|why| format!("{origin}: {why}")));
        groups.unwrap_or_else(|why| {
            self.problem(Some(origin.clone()), key, why);
            Vec::new()
        })
    }

    /// Returns the active profiles, lowest precedence first.
    fn profiles(&mut self, said: &SpringProperties<'_>, plain: &[Vec<Document>]) -> Vec<String> {
        // A profile-specific document cannot activate profiles.
        let free = || plain.iter().flatten().filter(|document| document.condition().is_none());
        let items: Vec<Item> = free()
            .flat_map(|document| document.entries.iter().filter_map(|entry| document.item(entry)))
            .collect();
        let in_file = |path: &str| {
            let target = Target::named(path);
            let items = items
                .iter()
                .rev()
                .filter(move |item| item.target == target && !item.text.is_empty());
            items.map(|item| (item.origin.clone(), item.text.clone()))
        };
        let option =
            said.sources.profile.clone().map(|names| (Origin::CommandLine("--profile"), names));
        let active = "spring.profiles.active";
        let active = option.or_else(|| said.get(active)).or_else(|| in_file(active).next());
        let include = "spring.profiles.include";
        let mut included: Vec<(Origin, String)> =
            in_file(include).chain(said.get(include)).collect();
        let mut read = |given: Option<(Origin, String)>| {
            let Some((origin, text)) = given else { return Vec::new() };
            let lookup = |name: &str| super::lookup(name, said.sources, &items);
            match placeholder::resolve(&text, &lookup) {
                Ok(names) => self.profile_names(&origin, &names),
                Err(message) => {
                    self.problem(Some(origin), "spring.profiles.active", message);
                    Vec::new()
                }
            }
        };
        let chosen = active.is_some();
        let active = read(active);
        let included: Vec<String> =
            included.drain(..).flat_map(|given| read(Some(given))).collect();
        if !chosen && included.is_empty() {
            // Spring's profile name when none is selected.
            return vec!["default".to_owned()];
        }
        let mut groups: HashMap<String, Vec<String>> = HashMap::new();
        for item in &items {
            let name = item.key.splitn(4, '.').nth(3);
            if let Some(name) =
                name.filter(|_| canonical(&item.key).starts_with("spring.profiles.group."))
            {
                groups.insert(name.to_owned(), self.profile_names(&item.origin, &item.text));
            }
        }
        profiles::expand(&included, &active, &groups)
    }

    /// Parses a list of profile names. Reports and drops names that cannot be part of a file name.
    fn profile_names(&mut self, origin: &Origin, text: &str) -> Vec<String> {
        let mut names = value::list(sanitize::unquoted(text));
        names.retain(|name| {
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
            let allowed = name.len() <= 64 && name.bytes().all(plain) && !name.starts_with('.');
            if !allowed {
                let name = shown(name);
                let message = format!(
                    "\"{name}\" is not allowed: use profile names of at most 64 characters of A-Z a-z 0-9 . _ -"
                );
                self.problem(Some(origin.clone()), "spring.profiles.active", message);
            }
            allowed
        });
        names
    }

    /// Reads the configuration documents in a group of search locations. Reads the files of
    /// `profile` if it is given, and otherwise the base files, such as `application.yml`.
    fn documents(
        &mut self,
        choice: &FileSelection<'_>,
        group: &[Location],
        profile: Option<&str>,
    ) -> Vec<Document> {
        let files = group.iter().flat_map(|place| place.files(&choice.names, profile));
        files
            .flat_map(|(file, must)| self.file(&choice.said.sources.working_dir, &file, must))
            .collect()
    }

    /// Reads a file. A missing file is an error only if `must` is true.
    fn file(&mut self, working_dir: &Path, file: &Path, must: bool) -> Vec<Document> {
        // `.env[.properties]` is a file named `.env` that is read as properties.
        let name = file.to_string_lossy();
        let hinted = name.strip_suffix(']').and_then(|name| name.rsplit_once('['));
        let (path, form) = hinted.unwrap_or((&name, &name));
        let path = if hinted.is_some() { Path::new(path) } else { file };
        let bytes = match read(&working_dir.join(path)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !must => return Vec::new(),
            Err(error) => {
                self.problem(None, &path.display().to_string(), format!("cannot be read: {error}"));
                return Vec::new();
            }
        };
        self.notes.push(format!("read {}", working_dir.join(path).display()));
        let is_properties = form.to_ascii_lowercase().ends_with(".properties");
        match self.parse(path, &bytes, is_properties) {
            Ok(documents) => {
                let document =
                    |entries| Document { file: path.to_owned(), entries: elements(entries) };
                documents.into_iter().map(document).collect()
            }
            Err(YamlError { line, why }) => {
                self.problem(Some(line_of(path)(line)), "", truncate_parser_message(&why));
                Vec::new()
            }
        }
    }

    fn parse(
        &mut self,
        path: &Path,
        bytes: &[u8],
        is_properties: bool,
    ) -> Result<Vec<Vec<Entry>>, YamlError> {
        let text = text::decode(bytes, UTF_8).map_err(|error| YamlError {
            line: error.line as u64,
            why: format!("{}; save the file as UTF-8", error.cause),
        })?;
        if !is_properties {
            return yaml::parse(&text);
        }

        if !text.is_ascii() {
            self.warnings.push(format!(
                "{}: non-ASCII characters are read as UTF-8, whereas Spring Boot reads them as ISO-8859-1; \\uXXXX escapes work in both",
                path.display()
            ));
        }
        properties::parse(&text)
    }

    /// Collects the settings of the documents whose profile and platform conditions hold, and loads
    /// the files that they import.
    fn add_documents(
        &mut self,
        choice: &FileSelection<'_>,
        documents: Vec<Document>,
        depth: usize,
    ) {
        for mut document in documents {
            let origin = line_of(&document.file);
            if !self.is_active(choice, &document, &origin) {
                continue;
            }
            let import = document.property("spring.config.import");
            document.entries.retain(|entry| {
                let name = canonical(&entry.path);
                name != "spring.profiles"
                    && !name.starts_with("spring.config.activate.")
                    && name != "spring.config.import"
            });
            let name = document.file.display().to_string();
            self.entries(&origin, &name, document.entries);
            let Some((line, imports)) = import else { continue };
            if depth >= IMPORTS_MAX {
                self.problem(
                    Some(origin(line)),
                    "spring.config.import",
                    "configuration files import each other",
                );
                continue;
            }
            for import in imports {
                self.import(choice, &document.file, &origin(line), &import, depth);
            }
        }
    }

    /// True if the document's conditions on profiles and platform hold.
    fn is_active(
        &mut self,
        choice: &FileSelection<'_>,
        document: &Document,
        origin: &dyn Fn(u64) -> Origin,
    ) -> bool {
        if let Some((_, platforms)) = document.property("spring.config.activate.oncloudplatform") {
            let sources = choice.said.sources;
            let here = PLATFORMS.iter().find(|(_, variable)| sources.variable(variable).is_some());
            let here = here.map_or("none", |(name, _)| name);
            if !platforms.iter().any(|platform| canonical(platform) == here) {
                return false;
            }
        }
        let Some((line, expressions)) = document.condition() else { return true };
        let mut counts = false;
        for expression in expressions {
            match profiles::holds(&expression, &choice.profiles) {
                Ok(holds) => counts |= holds,
                Err(why) => {
                    let message = format!("\"{}\" {why}", shown(&expression));
                    self.problem(Some(origin(line)), "spring.config.activate.on-profile", message);
                }
            }
        }
        counts
    }

    /// Reads the files that a document imports. Paths are relative to the document's file.
    fn import(
        &mut self,
        choice: &FileSelection<'_>,
        file: &Path,
        origin: &Origin,
        import: &str,
        depth: usize,
    ) {
        let sources = choice.said.sources;
        let items = std::mem::take(&mut self.items);
        let resolved = placeholder::resolve(import, &|name| super::lookup(name, sources, &items));
        self.items = items;
        let import = match resolved {
            Ok(import) => import,
            Err(why) => return self.problem(Some(origin.clone()), "spring.config.import", why),
        };
        let directory = file.parent().unwrap_or(Path::new(""));
        for group in self.parse_locations(
            &sources.working_dir.join(directory),
            origin,
            "spring.config.import",
            &import,
        ) {
            let near = |place: Location| match place {
                Location::File { path, must } => {
                    Location::File { path: directory.join(path), must }
                }
                Location::Directory(path) => Location::Directory(directory.join(path)),
                chosen @ Location::Chosen(_) => chosen,
            };
            let group: Vec<Location> = group.into_iter().map(near).collect();
            for profile in
                std::iter::once(None).chain(choice.profiles.iter().map(|name| Some(name.as_str())))
            {
                let documents = self.documents(choice, &group, profile);
                self.add_documents(choice, documents, depth + 1);
            }
        }
    }
}

/// Merges `key[0]`, `key[1]`, ... into one list per key. Entries whose indexes have gaps are left
/// unchanged, and are later reported as unknown keys.
fn elements(entries: Vec<Entry>) -> Vec<Entry> {
    let numbered = |path: &str| {
        let (head, number) = path.strip_suffix(']')?.rsplit_once('[')?;
        Some((head.to_owned(), number.parse::<usize>().ok()?))
    };
    let mut lists: HashMap<String, Vec<(usize, String)>> = HashMap::new();
    for entry in &entries {
        if let (Some((head, number)), Some(text)) = (numbered(&entry.path), entry.value.text()) {
            lists.entry(head).or_default().push((number, text));
        }
    }
    lists.retain(|_, items| {
        items.sort_unstable();
        items.iter().enumerate().all(|(wanted, (found, _))| wanted == *found)
    });
    let mut gathered = Vec::with_capacity(entries.len());
    for entry in entries {
        match numbered(&entry.path).filter(|(head, _)| lists.contains_key(head)) {
            Some((path, 0)) => {
                let items = lists.get(&path).into_iter().flatten().map(|(_, text)| text.clone());
                let value = yaml::RawValue::List(items.collect());
                gathered.push(Entry { path, line: entry.line, value });
            }
            Some(_) => {}
            None => gathered.push(entry),
        }
    }
    gathered
}

/// Truncates a parser error message, which may quote an entire line.
fn truncate_parser_message(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join(" ").chars().take(400).collect()
}

/// Reads a file of at most [`FILE_BYTES_MAX`] bytes.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("larger than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
