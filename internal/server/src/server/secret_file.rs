//! Reloads `kvstore.cluster.secret-file`, so that a cluster without TLS can rotate its secret online.
//!
//! As with `cluster-secret` in a security directory, the node authenticates with the first line and
//! also accepts the other lines. Open connections are not affected.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::net::tls::SECRETS_MAX;
use crate::peers::{LocalPeer, set_plaintext_secrets};
use crate::tasks::spawn_blocking;
use crate::util::fs::{RealFileSystem, read_file};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

const FILE_BYTES_MAX: u64 = 64 << 10;

/// The limit that the configuration applies to the first line.
const SECRET_BYTES_MAX: usize = 1_024;

/// Existing files may have a comment, or the end of a wrapped secret, after their first line. Such
/// text could be guessed, so a further line counts only if it is a single word of this length.
const FURTHER_SECRET_BYTES_MIN: usize = 32;

/// Keeps the secrets of `local` equal to those in the file at `path`, from which the configuration
/// has read `initial`.
pub(super) async fn watch(path: PathBuf, initial: String, local: Arc<LocalPeer>) {
    // A pipe can be read only once.
    if !path.is_file() {
        return;
    }

    let mut current = vec![initial];
    let mut last_problem = None;
    loop {
        let loaded = read(&path).await.and_then(|bytes| parse(&bytes, &current));
        match &loaded {
            Ok(secrets) if *secrets != current => {
                set_plaintext_secrets(&local, secrets);
                current.clone_from(secrets);
                logging::info!(
                    accepted = secrets.len(),
                    "new connections use the cluster secrets in {}",
                    path.display()
                );
            }
            Err(why) if last_problem.as_ref() != Some(why) => logging::warn!(
                "cannot reload {}: {why}; the node keeps using the previous cluster secrets",
                path.display()
            ),
            Ok(_) | Err(_) => {}
        }

        last_problem = loaded.err();
        sleep(RELOAD_INTERVAL).await;
    }
}

async fn read(path: &Path) -> Result<Vec<u8>, String> {
    let path = path.to_owned();
    let read = move || read_file(&RealFileSystem, &path, FILE_BYTES_MAX);
    let bytes = spawn_blocking(read).await.map_err(|error| error.to_string())?;
    bytes.map_err(|error| error.to_string())
}

/// Returns the secrets in a file. A `current` secret counts in any line, however short it is, so
/// that a weak secret can be rotated out. Errors never include the file's contents.
fn parse(bytes: &[u8], current: &[String]) -> Result<Vec<String>, String> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let mut lines = lines.map(|line| str::from_utf8(line).unwrap_or_default().trim());
    let first = lines.next().filter(|line| (1..=SECRET_BYTES_MAX).contains(&line.len()));
    let first = first
        .ok_or_else(|| format!("the first line must be 1 to {SECRET_BYTES_MAX} bytes of UTF-8"))?;

    let is_secret = |line: &&str| {
        let is_word = !line.contains(char::is_whitespace) && !line.starts_with('#');
        let is_long_word = is_word && line.len() >= FURTHER_SECRET_BYTES_MIN;
        is_long_word || !line.is_empty() && current.iter().any(|secret| secret == line)
    };
    let secrets = std::iter::once(first).chain(lines.filter(is_secret));
    let secrets: Vec<_> = secrets.map(str::to_owned).collect();
    if secrets.len() > SECRETS_MAX {
        return Err(format!("the file has more than {SECRETS_MAX} secrets"));
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "0123456789abcdef0123456789abcdef";

    fn parsed(text: &str) -> Result<Vec<String>, String> {
        parse(text.as_bytes(), &["old".to_owned()])
    }

    #[test]
    fn further_lines_count_if_they_are_long_or_in_use() {
        assert_eq!(parsed(&format!("old\r\n\r\n{NEW}\r\n")).expect("valid"), ["old", NEW]);
        assert_eq!(parsed(&format!("{NEW}\nold")).expect("valid"), [NEW, "old"]);

        let notes = format!("old\nQQ==\n#{NEW}\nthis is the secret of the production cluster\n");
        assert_eq!(parsed(&notes).expect("valid"), ["old"]);
    }

    #[test]
    fn invalid_files_are_rejected_without_their_contents() {
        let too_many = format!("{NEW}\n").repeat(SECRETS_MAX + 1);
        for text in [String::new(), format!("\n{NEW}"), NEW.repeat(33), too_many] {
            assert!(!parsed(&text).expect_err("invalid").contains(NEW));
        }
    }
}
