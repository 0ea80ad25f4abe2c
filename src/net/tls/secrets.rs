//! Interprets the files of cluster secrets and of passwords. `kvstore_client::tls::secrets` defines
//! their syntax.

use std::io::BufRead;

use kvstore_client::tls::secrets::{secret_lines, without_byte_order_marks};

use super::NodeFiles;

/// Maximum number of secrets in one file.
pub const SECRETS_MAX: usize = 4;

/// Maximum length of a secret, in bytes.
const SECRET_BYTES_MAX: usize = 1_024;

/// Minimum length of a secret that is considered unguessable: 128 bits in Base64.
const STRONG_CHARS_MIN: usize = 22;

/// A secret with fewer distinct characters is a placeholder or a separator line.
const DISTINCT_CHARS_MIN: usize = 8;

/// Minimum length of a further secret. It is higher than for the first, because a further line may
/// be a note without `#`, such as `production-cluster-eu-west`.
const FURTHER_CHARS_MIN: usize = 32;

/// Maximum number of bytes that are read from a password file.
const PASSWORD_FILE_BYTES_MAX: u64 = 4_096;

/// The secrets in `cluster-secret` or `kvstore.cluster.secret-file`. It has no `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecrets {
    /// The secrets that the node accepts. It authenticates with the first, which always exists.
    pub accepted: Vec<String>,
    /// The numbers of the further lines that are neither comments nor secrets.
    ignored_lines: Vec<usize>,
}

impl ClusterSecrets {
    /// Returns the secrets of a node's security directory.
    pub fn of(files: &NodeFiles) -> &Self {
        &files.secrets
    }

    /// Parses a file, or returns `None` if it is empty. A further line counts if it is a long, strong
    /// secret, or if it is `in_use`, so that a weak secret can be rotated out.
    ///
    /// # Errors
    ///
    /// Describes the defect, without the file's contents.
    pub fn parse(file: &[u8], in_use: &[String]) -> Result<Option<Self>, String> {
        let mut accepted = Vec::new();
        let mut ignored_lines = Vec::new();
        for (number, line) in secret_lines(file)? {
            let is_strong = line.chars().count() >= FURTHER_CHARS_MIN && weakness(&line).is_none();
            if accepted.is_empty() || is_strong || in_use.contains(&line) {
                accepted.push(line);
            } else {
                ignored_lines.push(number);
            }
        }

        if accepted.is_empty() {
            return Ok(None);
        }
        if accepted.len() > SECRETS_MAX {
            return Err(format!(
                "has {} secrets, at most {SECRETS_MAX} are allowed",
                accepted.len()
            ));
        }
        if accepted.iter().any(|secret| secret.len() > SECRET_BYTES_MAX) {
            return Err(format!("has a secret of more than {SECRET_BYTES_MAX} bytes"));
        }

        Ok(Some(Self { accepted, ignored_lines }))
    }

    /// Rejects a first secret that may be the start of a half-written file: one that is new, and either
    /// a prefix of a secret `in_use`, or weak although the node has authenticated with a strong secret.
    pub fn check_successor(&self, in_use: &[String], was_strong: bool) -> Result<(), String> {
        let first = &self.accepted[0];
        if in_use.contains(first) {
            return Ok(());
        }

        if in_use.iter().any(|secret| secret.starts_with(first)) {
            return Err(
                "has only the beginning of the secret in use; write the whole file".to_owned()
            );
        }
        weakness(first).filter(|_| was_strong).map_or(Ok(()), |defect| {
            Err(format!(
                "has a secret that {defect}, but the previous one was strong; if the file is complete, use the output of `head -c 32 /dev/urandom | base64` instead"
            ))
        })
    }

    /// Describes what an operator should correct in the file, which is called `name`.
    pub fn defects(&self, name: &str) -> Vec<String> {
        let weak = self.accepted.iter().find_map(|secret| weakness(secret));
        let weak = weak.map(|defect| format!("a secret in {name} {defect}"));
        let ignored = self.ignored_lines.first().map(|number| {
            format!(
                "line {number} of {name} is ignored, because a further secret must be a random word of at least {FURTHER_CHARS_MIN} characters"
            )
        });
        weak.into_iter().chain(ignored).collect()
    }
}

/// Returns why `secret` could be guessed, if it could.
pub fn weakness(secret: &str) -> Option<&'static str> {
    let mut distinct: Vec<char> = secret.chars().collect();
    let length = distinct.len();
    distinct.sort_unstable();
    distinct.dedup();

    if length < STRONG_CHARS_MIN {
        Some("has fewer than 22 characters")
    } else if distinct.len() < DISTINCT_CHARS_MIN {
        Some("repeats a few characters")
    } else if secret.contains(char::is_whitespace) {
        Some("has spaces, like a note")
    } else {
        None
    }
}

/// Reads the password from a file. It is empty if the file has none. Reads no further than the
/// password's line, so that the file can be a terminal.
///
/// People choose passwords, so spaces and `#` are part of a password. Only blank lines and lines such
/// as `# prod`, in which whitespace follows the `#`, are skipped.
///
/// # Errors
///
/// Describes the defect, without the file's contents.
pub fn read_password(file: impl BufRead) -> Result<String, String> {
    let mut candidate = None;
    for line in file.take(PASSWORD_FILE_BYTES_MAX).split(b'\n') {
        let line = without_byte_order_marks(&line.map_err(|error| error.to_string())?)?;
        let text = String::from_utf8_lossy(&line);
        let after_signs = text.trim_start().chars().find(|character| *character != '#');
        if after_signs.is_none_or(char::is_whitespace) {
            continue;
        }
        if candidate.is_some() {
            return Err("starts with #, and has further lines; if its first line is a comment, put a space after the #".to_owned());
        }

        let line = String::from_utf8(line).map_err(|_| "is not UTF-8")?;
        let password = line.trim_end_matches('\r').to_owned();
        if !password.starts_with('#') {
            return Ok(password);
        }
        candidate = Some(password);
    }
    Ok(candidate.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "0123456789abcdef0123456789abcdef";

    fn parse(text: &str) -> ClusterSecrets {
        let parsed = ClusterSecrets::parse(text.as_bytes(), &["old".to_owned()]);
        parsed.expect("valid").expect("not empty")
    }

    #[test]
    fn further_lines_count_if_they_are_strong_or_in_use() {
        assert_eq!(parse(&format!("old\r\n\r\n{NEW}\r\n")).accepted, ["old", NEW]);
        assert_eq!(parse(&format!("{NEW}\nold")).accepted, [NEW, "old"]);

        let separator = "=".repeat(40);
        let notes =
            format!("{NEW}\n#{NEW}\nQQ==\n{separator}\nthe secret of the production cluster");
        let secrets = parse(&notes);
        assert_eq!(
            (&secrets.accepted[..], &secrets.ignored_lines[..]),
            (&[NEW.into()][..], &[3, 4, 5][..])
        );
        assert!(secrets.defects("f")[0].starts_with("line 3 of f is ignored"));
    }

    #[test]
    fn invalid_files_are_rejected_without_their_contents() {
        let too_many = format!("{NEW}\n").repeat(SECRETS_MAX + 1);
        for text in [format!("#{NEW}"), NEW.repeat(33), too_many] {
            let why = ClusterSecrets::parse(text.as_bytes(), &[]).err().expect("invalid");
            assert!(!why.contains(NEW));
        }
    }

    #[test]
    fn no_prefix_of_a_file_replaces_a_strong_secret() {
        let in_use = [NEW.to_owned()];
        for length in 1..NEW.len() {
            assert!(parse(&NEW[..length]).check_successor(&in_use, true).is_err(), "{length}");
        }
        assert!(parse("fedcba").check_successor(&in_use, true).is_err());
        assert!(parse("fedcba").check_successor(&["old".to_owned()], false).is_ok());
    }

    #[test]
    fn passwords_keep_their_spaces_and_number_signs() {
        for (file, password) in [
            ("\u{feff}pw\r\nnote", "pw"),
            ("# prod\n\n a #b \n", " a #b "),
            ("#pw\n# prod\n", "#pw"),
            ("# pw\n", ""),
            ("\u{a0}#\u{a0}prod\npw", "pw"),
        ] {
            assert_eq!(read_password(file.as_bytes()).as_deref(), Ok(password), "{file:?}");
        }
        assert!(read_password(&b"#prod\npw"[..]).is_err());
    }
}
