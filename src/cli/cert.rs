//! `cert`: creates and shows the certificates and secrets of a cluster's nodes and users.
//!
//! ```text
//! security/ca.crt ca.key cluster-secret    stays on the issuing machine
//! security/n1/ca.crt tls.crt tls.key cluster-secret    copied to node n1
//! security/ada/ca.crt tls.crt tls.key                  copied to user ada
//! ```
//!
//! `create` validates everything before it writes anything. It is idempotent: a second run adds
//! missing files and replaces nothing. Only `--renew` replaces certificates, and only `rotate`
//! replaces the secret and the CA. Each file is written atomically, by renaming.

mod file;
mod rotate;
mod rules;
mod show;
#[cfg(test)]
mod tests;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Subcommand;
use kvstore_core::cluster::is_name;
use kvstore_net::tls::{
    Authority, CA, CERTIFICATE, Files, IssuedCertificate, KEY, SECRET, Subject, is_host,
};
use kvstore_storage::util::time::{Clock as _, SystemClock, Timestamp};
use kvstore_tools::args::OutputArgs;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::Output;

pub(super) use self::rotate::share_a_certificate;

/// File name of the CA's private key.
const CA_KEY: &str = "ca.key";

/// The initial user, who has all permissions.
const ADMIN: &str = "admin";

/// The file mode for private keys and secrets. All other files get `OPEN_MODE`.
const SECRET_MODE: u32 = 0o600;
const OPEN_MODE: u32 = 0o644;

const CREATE_HELP: &str = "Example: kvstore cert create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
Copy each node's directory to that node, and set KVSTORE_SECURITY_DIR to it. Keep the other files here.
Running the command again adds missing files and replaces nothing.";

/// `kvstore cert ...`.
#[derive(Subcommand)]
pub(super) enum Command {
    /// Create a CA and security directories for nodes and users
    #[command(after_help = CREATE_HELP)]
    Create(Create),
    /// Show certificate names, expiry dates and ids
    Show {
        /// Certificate file, or a directory to inspect with its immediate subdirectories
        #[arg(env = "KVSTORE_SECURITY_DIR", default_value = "security", value_name = "PATH")]
        path: PathBuf,
        #[command(flatten)]
        form: OutputArgs,
    },
    #[command(flatten)]
    Rule(rules::RuleCommand),
}

/// `kvstore cert create`.
#[derive(clap::Args)]
pub(super) struct Create {
    /// Node id (kvstore.node.id) and the host name or IP address at which it is reached
    /// (kvstore.node.host); separate several hosts with commas
    #[arg(value_name = "NODE=HOST")]
    nodes: Vec<NodeHosts>,
    /// Create a certificate for this user; may be repeated
    #[arg(long = "user", value_name = "NAME", value_parser = name)]
    users: Vec<String>,
    /// Additional host name for all listed nodes, such as a load balancer's; may be repeated
    #[arg(long = "name", value_name = "HOST", value_parser = host)]
    names: Vec<String>,
    /// Reissue the certificates of the listed nodes and users (all, if none are listed) from the
    /// same CA
    #[arg(long)]
    renew: bool,
    /// Run the next of three steps that rotate the cluster secret without downtime
    #[arg(long, conflicts_with_all = ["nodes", "users", "names", "renew", "new_ca"])]
    new_secret: bool,
    /// Run the next of three steps that rotate the CA and all certificates without downtime
    #[arg(long, conflicts_with_all = ["nodes", "users", "names", "renew"])]
    new_ca: bool,
    /// Output directory for the CA, with a subdirectory for each node and user
    #[arg(long, value_name = "DIR", default_value = "security")]
    out: PathBuf,
}

/// A node and its hosts, as `NODE=HOST,HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NodeHosts {
    node: String,
    hosts: Vec<String>,
}

impl FromStr for NodeHosts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, hosts) = text.split_once('=').ok_or("expected NODE=HOST, as n1=10.0.0.1")?;
        let hosts = hosts.split(',').map(host).collect::<Result<_, _>>()?;
        Ok(Self { node: name(node)?, hosts })
    }
}

/// Parses a node or user name, which is also used as its directory name.
fn name(text: &str) -> Result<String, String> {
    if !is_name(text) || text.starts_with('.') {
        return Err(
            "a name has 1 to 64 characters of A-Z a-z 0-9 . _ - and must not begin with a dot"
                .into(),
        );
    }
    if [CA, CA_KEY, SECRET].contains(&text) || rotate::FILES.contains(&text) {
        return Err(format!("{text} is reserved as a file name"));
    }
    Ok(text.to_owned())
}

fn host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if is_host(bare) {
        return Ok(bare.to_owned());
    }
    Err(format!("{text:?} is not a host name or address; omit the scheme and port"))
}

impl Command {
    pub(super) fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Create(create) => {
                for line in create.run(SystemClock.now())? {
                    output.line(&line)?;
                }
                Ok(())
            }
            Self::Show { path, form } => show::run(&path, &form, output),
            Self::Rule(command) => super::block_on(command.run(output)),
        }
    }
}

impl Create {
    /// Creates all missing files. Returns the lines to print.
    fn run(self, now: Timestamp) -> Result<Vec<String>> {
        let out = &self.out;
        if self.new_secret {
            return rotate::secret(out);
        }
        if self.new_ca {
            return rotate::authority(out, now);
        }

        let existing = subjects(out)?;
        let wanted = self.wanted(&existing)?;
        let mut lines = Vec::new();
        let (authority, is_new) = self.authority(!existing.is_empty(), now)?;
        let secret = match read(&out.join(SECRET))? {
            Some(secret) => secret,
            None if existing.iter().any(|it| matches!(it, Subject::Node(..))) => {
                let why = "is missing, but node directories exist; copy the file from one of them";
                return Err(file_error(&out.join(SECRET), why));
            }
            None => new_secret(),
        };

        let mut files = Vec::new();
        if is_new {
            files.push((out.join(CA), authority.certificate().to_owned(), OPEN_MODE));
            files.push((out.join(CA_KEY), authority.key(), SECRET_MODE));
        }
        files.push((out.join(SECRET), secret.clone(), SECRET_MODE));

        for subject in &wanted {
            let (kind, name) = kind_and_name(subject);
            let directory = out.join(name);
            files.push((directory.join(CA), authority.certificate().to_owned(), OPEN_MODE));
            if kind == "node" {
                files.push((directory.join(SECRET), secret.clone(), SECRET_MODE));
            }

            let is_there = existing.iter().any(|it| kind_and_name(it) == (kind, name));
            if is_there && !self.renew {
                continue;
            }
            if !is_there {
                check_unclaimed(&directory, authority.certificate())?;
            }
            files.extend(issue(out, &authority, subject, now)?);
            lines.push(format!("{}  for {kind} {name}", directory.display()));
        }

        for (path, text, mode) in files {
            let replaces = self.renew && path.parent() != Some(out.as_path());
            if replaces || !path.exists() {
                write(&path, &text, mode)?;
            }
        }

        if is_new {
            lines.push(format!(
                "{}  CA private key; do not copy to nodes",
                out.join(CA_KEY).display()
            ));
        }
        if lines.is_empty() {
            lines.push(format!("all files already exist in {}", out.display()));
        }
        Ok(lines)
    }

    /// Returns the nodes and users that need a directory, with the names for their certificates.
    fn wanted(&self, existing: &[Subject]) -> Result<Vec<Subject>> {
        let mut wanted: Vec<Subject> = Vec::new();
        for NodeHosts { node, hosts } in &self.nodes {
            if self.nodes.iter().any(|other| other.node == *node && other.hosts != *hosts) {
                let advice =
                    format!("list all hosts of the node in one argument, as {node}=HOST,HOST");
                return Err(Error::Usage(format!("node {node} is listed twice; {advice}")));
            }
            let hosts = hosts.iter().chain(&self.names).cloned().collect();
            wanted.push(Subject::Node(node.clone(), hosts));
        }
        wanted.extend(self.users.iter().cloned().map(Subject::User));

        if self.renew && wanted.is_empty() {
            wanted = existing.to_vec();
        }
        if wanted.is_empty() && existing.is_empty() {
            let message = "specify the nodes, for example: kvstore cert create n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3";
            return Err(Error::Usage(message.to_owned()));
        }

        let admin = Subject::User(ADMIN.to_owned());
        if !self.renew && !wanted.contains(&admin) {
            wanted.push(admin);
        }

        for (index, subject) in wanted.iter().enumerate() {
            let (kind, name) = kind_and_name(subject);
            let others = wanted[..index].iter().chain(existing);
            let mut others = others.filter(|other| kind_and_name(other).1 == name);
            if let Some(other) = others.find(|other| kind_and_name(other).0 != kind) {
                let (other, _) = kind_and_name(other);
                let message = format!(
                    "{name} is already the name of a {other}; choose a different name for the {kind}"
                );
                return Err(Error::Usage(message));
            }
            self.check_hosts(subject, existing)?;
        }
        Ok(wanted)
    }

    /// Rejects a node whose existing certificate lacks one of the requested hosts.
    fn check_hosts(&self, subject: &Subject, existing: &[Subject]) -> Result<()> {
        let Subject::Node(name, hosts) = subject else { return Ok(()) };
        for other in existing {
            if let Subject::Node(node, known) = other
                && node == name
                && !self.renew
                && let Some(host) = hosts.iter().find(|host| !known.contains(host))
            {
                let path = self.out.join(name).join(CERTIFICATE);
                let why =
                    format!("is not valid for host {host}; use --renew to issue a new certificate");
                return Err(file_error(&path, &why));
            }
        }
        Ok(())
    }

    /// Loads or creates the CA. The flag is true if the CA was created.
    fn authority(&self, has_subjects: bool, now: Timestamp) -> Result<(Authority, bool)> {
        let (certificate, key) = (self.out.join(CA), self.out.join(CA_KEY));
        match (read(&certificate)?, read(&key)?) {
            (Some(certificate), Some(text)) => {
                let authority = Authority::read(&certificate, &text);
                Ok((authority.map_err(|why| file_error(&key, &why))?, false))
            }
            (None, None) if !has_subjects => {
                let failed = |why| Error::Failed(format!("cannot create a CA: {why}"));
                Ok((Authority::new(now).map_err(failed)?, true))
            }
            (Some(_), None) => {
                Err(file_error(&key, "is missing; restore it to issue certificates"))
            }
            (None, _) => Err(file_error(
                &certificate,
                "is missing; copy it from the directory of any node or user",
            )),
        }
    }
}

/// Rejects the directory for a new node or user if it already contains a certificate, or a CA file
/// that shares no certificate with `authorities`. Such files belong to another application or
/// cluster.
fn check_unclaimed(directory: &Path, authorities: &str) -> Result<()> {
    let why = "belongs to another application or cluster; choose another name or another --out";
    let (certificate, ca) = (directory.join(CERTIFICATE), directory.join(CA));
    if certificate.exists() {
        return Err(file_error(&certificate, why));
    }
    match read(&ca)? {
        Some(found) if !share_a_certificate(&found, authorities) => Err(file_error(&ca, why)),
        _ => Ok(()),
    }
}

/// Generates a random secret, followed by a newline.
fn new_secret() -> String {
    format!("{}\n", URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()))
}

/// Issues a certificate for `subject`. Returns the files to write, with their modes.
fn issue(
    out: &Path,
    authority: &Authority,
    subject: &Subject,
    now: Timestamp,
) -> Result<[(PathBuf, String, u32); 2]> {
    let (_, name) = kind_and_name(subject);
    let failed = |why| Error::Failed(format!("cannot create a certificate for {name}: {why}"));
    let IssuedCertificate { certificate, key } = authority.issue(subject, now).map_err(failed)?;
    let directory = out.join(name);
    Ok([
        (directory.join(KEY), key, SECRET_MODE),
        (directory.join(CERTIFICATE), certificate, OPEN_MODE),
    ])
}

/// Returns the kind (`node` or `user`) and name of a certificate's subject.
fn kind_and_name(subject: &Subject) -> (&'static str, &str) {
    match subject {
        Subject::Node(name, _) => ("node", name),
        Subject::User(name) => ("user", name),
    }
}

/// Reads the subjects of the certificates in the subdirectories of `out`, in sorted order.
fn subjects(out: &Path) -> Result<Vec<Subject>> {
    let mut subjects = Vec::new();
    for directory in directories(out)? {
        let files = Files::read(&directory).map_err(failed)?;
        let Some(facts) = files.certificate().map_err(failed)? else { continue };
        let hosts = || {
            let hosts = facts.names.iter();
            let hosts = hosts.filter_map(|it| it.strip_prefix("DNS:").or(it.strip_prefix("IP:")));
            hosts.map(str::to_owned).collect()
        };
        if let Some(node) = facts.named("URI:kvstore:node:") {
            subjects.push(Subject::Node(node.to_owned(), hosts()));
        } else if let Some(user) = facts.named("URI:kvstore:user:") {
            subjects.push(Subject::User(user.to_owned()));
        }
    }
    Ok(subjects)
}

/// Returns the sorted subdirectories of `directory`, or an empty list if it does not exist.
fn directories(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| file_error(directory, &error.to_string()))?,
    };
    let mut found: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    found.sort();
    Ok(found)
}

/// Reads a file. Returns `None` if it does not exist, but fails for a link whose target is missing.
fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(None),
        Err(error) => Err(file_error(path, &error.to_string())),
    }
}

/// Writes a file atomically. Creates its directory if needed, accessible only to the owner.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let written = (|| {
        if let Some(directory) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let new = path.with_added_extension("kvstore-tmp");
        // An interrupted run may have left a temporary file with a different mode.
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    })();
    written.map_err(|error| file_error(path, &format!("cannot be written: {error}")))
}

fn file_error(path: &Path, why: &str) -> Error {
    Error::Failed(format!("{}: {why}", path.display()))
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::Failed(error.to_string())
}
