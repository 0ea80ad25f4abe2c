//! `etcd inspect`, which shows who will have access to an etcd that is restored from a snapshot.

use std::path::PathBuf;

use serde_json::json;

use super::snapshot::SourceSnapshot;
use crate::args::OutputArgs;
use crate::error::Result;
use crate::output::Output;

/// `kvstore etcd inspect`.
#[derive(clap::Args)]
pub struct Inspect {
    /// A file from `etcdctl snapshot save`
    file: PathBuf,
    #[command(flatten)]
    form: OutputArgs,
}

impl Inspect {
    pub async fn run(self, output: &mut Output) -> Result<()> {
        let snapshot = SourceSnapshot::open(&self.file).await?;
        let revision = snapshot.revision();
        let access = snapshot.access()?;

        let state = if access.is_enabled { "enabled" } else { "disabled" };
        let mut lines = vec![format!("revision {revision}, authentication {state}")];
        let mut users = Vec::new();
        for user in &access.users {
            let name = String::from_utf8_lossy(&user.name);
            let password = if user.has_password() { "a password" } else { "no password" };
            lines.push(format!("user {name:?} has {password} and the roles {:?}", user.roles));
            users.push(
                json!({ "name": name, "password": user.has_password(), "roles": user.roles }),
            );
        }

        let mut warnings = access.report.warnings;
        if access.is_truncated {
            warnings.push(format!("only the first {} users are listed", users.len()));
        }
        for warning in &warnings {
            lines.push(format!("warning: {}", warning.replace(char::is_control, " ")));
        }

        if !self.form.is_json() {
            return lines.iter().try_for_each(|line| output.line(line));
        }
        output.json(&json!({
            "revision": revision,
            "authentication": access.is_enabled,
            "users": users,
            "warnings": warnings,
        }))
    }
}
