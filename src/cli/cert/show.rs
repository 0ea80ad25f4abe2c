//! `cert show`: prints the names, expiry dates and ids of certificates.

use std::path::{Path, PathBuf};

use kvstore_net::tls::Files;
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use kvstore_tools::args::OutputArgs;
use kvstore_tools::error::Result;
use kvstore_tools::output::{Output, visible};
use serde_json::json;

use super::{directories, failed, file, file_error};
use crate::admin::row;

/// Prints the certificates in a file, or in a directory and its immediate subdirectories.
pub(super) fn run(path: &Path, form: &OutputArgs, output: &mut Output) -> Result<()> {
    let mut found = Vec::new();
    for path in certificate_files(path)? {
        let name = path.display().to_string();
        found.extend(file::read(&path)?.into_iter().map(|it| (name.clone(), it)));
    }
    if found.is_empty() {
        let why = "has no certificates; run `kvstore cert create` to create them";
        return Err(file_error(path, why));
    }

    if form.is_json() {
        return found.iter().try_for_each(|(name, certificate)| {
            output.json(&json!({
                "file": name,
                "names": certificate.info.names,
                "begins": date(certificate.info.begins),
                "ends": date(certificate.info.ends),
                "issuer": certificate.info.issuer,
                "id": certificate.id,
            }))
        });
    }

    let now = SystemClock.now();
    let mut rows = vec![row(["FILE", "ENDS", "DAYS LEFT", "NAMES", "ID"])];
    for (name, certificate) in found {
        let ends = certificate.info.ends;
        let left = ends.saturating_since(now).as_secs() / (24 * 60 * 60);
        let left = if ends <= now { "ended".to_owned() } else { left.to_string() };
        let id = certificate.id.map_or_default(String::from);
        rows.push(vec![
            name,
            date(ends),
            left,
            visible(&certificate.label(), false).into_owned(),
            id,
        ]);
    }
    output.table(&rows)
}

/// Returns the files to show. Fails if a security directory is invalid.
fn certificate_files(path: &Path) -> Result<Vec<PathBuf>> {
    if path.exists() && !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut paths = Vec::new();
    for directory in [path.to_owned()].into_iter().chain(directories(path)?) {
        let files = Files::read(&directory).map_err(failed)?;
        paths.extend(files.inspect().map_err(failed)?.into_iter().map(|(path, _)| path));
    }
    paths.dedup();
    Ok(paths)
}

/// Formats the UTC date of `time`.
fn date(time: Timestamp) -> String {
    let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    jiff::tz::Offset::UTC.to_datetime(time).date().to_string()
}
