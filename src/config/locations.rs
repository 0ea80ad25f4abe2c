//! Resolves Spring Boot's configuration locations, such as those in `SPRING_CONFIG_LOCATION`, to
//! files.
//!
//! A location is a directory or a file. Locations joined by `;` form a group. Within a group,
//! the base files come first, then the files of each profile. Later groups override earlier
//! ones. A location with the prefix `optional:` may be missing.

use std::fs;
use std::path::{Path, PathBuf};

/// Configuration file extensions, lowest precedence first.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "properties"];

/// The locations that Spring Boot uses by default.
pub(super) const DEFAULT: &str = "optional:./;optional:./config/;optional:./config/*/";

/// A location to search for configuration files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Location {
    /// A directory that is searched for files with the configured base names, such as
    /// `application`.
    Directory(PathBuf),
    /// A single file, and its profile variants in the same directory: `kv.yml`, `kv-prod.yml`.
    File { path: PathBuf, must: bool },
    /// The file given by `--config`. Its profile variants are named `application-{profile}`, in the
    /// same directory.
    Chosen(PathBuf),
}

impl Location {
    /// Returns the candidate files, lowest precedence first, each with whether it must exist.
    pub(super) fn files(&self, names: &[String], profile: Option<&str>) -> Vec<(PathBuf, bool)> {
        let within = |directory: &Path, names: &[String]| {
            let tail = profile.map_or_default(|profile| format!("-{profile}"));
            let file = |name| {
                EXTENSIONS.map(|ending| (directory.join(format!("{name}{tail}.{ending}")), false))
            };
            names.iter().flat_map(file).collect()
        };
        match (self, profile) {
            (Self::Directory(path), _) => within(path, names),
            (Self::File { path, must }, None) => vec![(path.clone(), *must)],
            (Self::File { path, .. }, Some(profile)) => {
                let part = |part: Option<&std::ffi::OsStr>| {
                    part.map_or_default(|part| part.to_string_lossy().into_owned())
                };
                let (stem, ending) = (part(path.file_stem()), part(path.extension()));
                vec![(path.with_file_name(format!("{stem}-{profile}.{ending}")), false)]
            }
            (Self::Chosen(path), None) => vec![(path.clone(), true)],
            (Self::Chosen(path), Some(_)) => {
                within(path.parent().unwrap_or(Path::new("")), &["application".to_owned()])
            }
        }
    }
}

/// Parses a list of locations into groups, lowest precedence first. Calls `skipped` with a message
/// for each location that is skipped.
pub(super) fn groups(
    text: &str,
    working_dir: &Path,
    skipped: &mut dyn FnMut(String),
) -> Result<Vec<Vec<Location>>, String> {
    let mut groups = Vec::new();
    for group in text.split(',') {
        let mut places = Vec::new();
        for location in group.split(';').map(str::trim).filter(|location| !location.is_empty()) {
            places.extend(parse_location(location, working_dir, skipped)?);
        }
        groups.push(places);
    }
    Ok(groups)
}

fn parse_location(
    location: &str,
    working_dir: &Path,
    skipped: &mut dyn FnMut(String),
) -> Result<Vec<Location>, String> {
    let (must, rest) = match location.strip_prefix("optional:") {
        Some(rest) => (false, rest.trim()),
        None => (true, location),
    };
    if let Some(inside) = rest.strip_prefix("classpath:") {
        if must && !inside.ends_with('/') {
            return Err(format!(
                "{rest} is in a Java archive; specify a file on disk, such as file:/etc/kvstore.yml"
            ));
        }
        skipped(format!("{rest} is skipped because it is in a Java archive"));
        return Ok(Vec::new());
    }
    let name = rest.strip_prefix("file:").unwrap_or(rest);
    // `file:///etc/kv/` has an empty host.
    let name = name.strip_prefix("//").map_or(name, |rest| rest.trim_start_matches("localhost"));
    if let Some((scheme, _)) = name.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        let why =
            format!("{scheme}: is not a supported location type; specify a file or a directory");
        if must {
            return Err(why);
        }
        skipped(why);
        return Ok(Vec::new());
    }
    let short = name.strip_prefix("./").unwrap_or(name);
    if let Some((head, tail)) = short.split_once("*/") {
        return Ok(subdirectories(Path::new(head), working_dir)
            .into_iter()
            .map(|directory| {
                if tail.is_empty() {
                    Location::Directory(directory)
                } else {
                    Location::File { path: directory.join(tail), must: false }
                }
            })
            .collect());
    }
    let path = PathBuf::from(short);
    let is_directory = working_dir.join(&path).is_dir();
    if is_directory || short.is_empty() || short.ends_with('/') {
        if must && !is_directory {
            return Err(format!(
                "there is no directory {name}; write optional:{name} if it may be absent"
            ));
        }
        return Ok(vec![Location::Directory(path)]);
    }
    Ok(vec![Location::File { path, must }])
}

/// Returns the subdirectories of `path`, sorted by name. Skips names that start with `..`, because
/// Kubernetes keeps old versions of a volume there.
fn subdirectories(path: &Path, working_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(working_dir.join(path)).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> = entries
        .filter(|entry| {
            entry.path().is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b"..")
        })
        .map(|entry| path.join(entry.file_name()))
        .collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Vec<Vec<Location>>, String> {
        groups(text, Path::new("/nowhere"), &mut |_| {})
    }

    #[test]
    fn locations_are_files_or_directories_in_groups() {
        let directory = |path: &str| Location::Directory(path.into());
        let file = |path: &str, must| Location::File { path: path.into(), must };
        assert_eq!(
            read("optional:file:./a/;optional:b/,file:/c.yml, optional:file:///d.properties"),
            Ok(vec![
                vec![directory("a/"), directory("b/")],
                vec![file("/c.yml", true)],
                vec![file("/d.properties", false)]
            ])
        );
        assert_eq!(read("optional:classpath:/x.yml;classpath:/config/"), Ok(vec![vec![]]));
        for (text, why) in [
            ("/a/", "optional:/a/"),
            ("classpath:/x.yml", "Java archive"),
            ("configserver:http://c", "not a supported location type"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn profile_files_are_next_to_the_base_files() {
        let files = |place: Location, profile| {
            let found = place.files(&["kv".to_owned()], profile).into_iter();
            found.map(|(path, _)| path.display().to_string()).collect::<Vec<_>>()
        };
        let directory = Location::Directory("d".into());
        assert_eq!(files(directory, Some("p")), ["d/kv-p.yaml", "d/kv-p.yml", "d/kv-p.properties"]);
        let file = Location::File { path: "d/a.b.yml".into(), must: true };
        assert_eq!(files(file, Some("p")), ["d/a.b-p.yml"]);
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_locations_never_panics(text in "(file:|optional:|classpath:|[a-c/*;,:.~ ]){0,20}") {
            let _ = read(&text);
        }
    }
}
