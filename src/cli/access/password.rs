//! `kvstore user password`. The password is hashed locally, so that the request contains only the hash.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use clap::Args;
use kvstore_api::hash_password;
use kvstore_net::Client;
use kvstore_net::proto::admin::{DeletePasswordRequest, ListPasswordsRequest, SetPasswordRequest};
use kvstore_net::tls::read_password;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::Output;
use serde_json::json;

use super::warn_pending_nodes;
use crate::admin::InspectArgs;

/// The arguments of `kvstore user password`.
#[derive(Args)]
pub(crate) struct PasswordArgs {
    /// Name of the user
    name: String,
    /// Read the new password from the first line of this file that is not a comment; `-` is stdin
    #[arg(long, value_name = "FILE", required_unless_present = "remove")]
    file: Option<PathBuf>,
    /// Remove the password
    #[arg(long, conflicts_with = "file")]
    remove: bool,
    #[command(flatten)]
    look: InspectArgs,
}

impl PasswordArgs {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        let pending = match &self.file {
            Some(file) => self.set(file).await?,
            None => self.delete().await?,
        };
        warn_pending_nodes(&pending);

        let name = &self.name;
        let state = if self.remove { "removed" } else { "set" };
        let object = json!({ "user": name, "hasPassword": !self.remove, "pending": pending });
        self.look.form.done(output, &format!("the password of {name} is {state}"), &object)
    }

    async fn set(&self, file: &Path) -> Result<Vec<String>> {
        let password = password_in(file)
            .map_err(|error| Error::Failed(format!("cannot read {}: {error}", file.display())))?;

        let mut request = SetPasswordRequest::default();
        request.user.clone_from(&self.name);
        request.bcrypt_hash = hash_password(&password).map_err(Error::Failed)?;
        Ok(self.look.connection.client().set_password(request).await?.pending)
    }

    /// Fails if there was no password, because a mistyped name must not look like a revocation.
    async fn delete(&self) -> Result<Vec<String>> {
        let mut request = DeletePasswordRequest::default();
        request.user.clone_from(&self.name);

        let response = self.look.connection.client().delete_password(request).await?;
        if !response.deleted {
            return Err(Error::Failed(format!(
                "{} has no password, so nothing was removed; see `kvstore user list`",
                self.name
            )));
        }
        Ok(response.pending)
    }
}

fn password_in(path: &Path) -> Result<String, String> {
    if path == Path::new("-") {
        return read_password(io::stdin().lock());
    }
    read_password(BufReader::new(File::open(path).map_err(|error| error.to_string())?))
}

/// Returns the users who have a password.
pub(super) async fn users(client: &Client) -> Result<Vec<String>> {
    Ok(client.list_passwords(ListPasswordsRequest::default()).await?.users)
}
