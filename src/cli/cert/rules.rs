//! The `cert` commands that change and list a cluster's rules for client certificates.

use std::path::Path;

use clap::Subcommand;
use kvstore_core::access::{COMMENT_BYTES_MAX, CertificateId};
use kvstore_net::proto::admin::{
    AllowCertificatesRequest, ListCertificateRulesRequest, ReinstateCertificateRequest,
    RevokeCertificateRequest,
};
use kvstore_tools::error::{Error, Result};
use kvstore_tools::output::{Output, visible};
use serde_json::json;

use super::file::{self, FileCertificate};
use super::file_error;
use crate::access::{time, warn_pending_nodes};
use crate::admin::InspectArgs;

#[derive(Subcommand)]
pub(crate) enum RuleCommand {
    /// Revoke one client certificate on all nodes; needs no CA key
    Revoke(Revoke),
    /// Undo the revocation of a certificate
    Reinstate(Reinstate),
    /// Accept a backdated certificate despite `user set --new-certificates` or `user delete`
    Allow(Allow),
    /// List the revoked certificates, and the users' cutoffs with their exemptions
    Rules(InspectArgs),
}

impl RuleCommand {
    pub(super) async fn run(self, output: &mut Output) -> Result<()> {
        match self {
            Self::Revoke(revoke) => revoke.run(output).await,
            Self::Reinstate(reinstate) => reinstate.run(output).await,
            Self::Allow(allow) => allow.run(output).await,
            Self::Rules(look) => list(&look, output).await,
        }
    }
}

#[derive(clap::Args)]
pub(crate) struct Revoke {
    /// Certificate file, or the id from `kvstore cert show` or the audit log
    certificate: String,
    /// Note for `kvstore cert rules`, stored after the file's common name
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Proceed even if this command connects with that certificate, or the certificate is a node's
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    look: InspectArgs,
}

impl Revoke {
    async fn run(self, output: &mut Output) -> Result<()> {
        let (id, file) = resolve(&self.certificate)?;
        let is_node = file.as_ref().is_some_and(|it| it.info.named("URI:kvstore:node:").is_some());
        if is_node && !self.force {
            return Err(Error::Failed(
                "this is a node's certificate, and a revocation does not apply to nodes or the operator, so nothing was changed; to lock out a node, rotate the cluster secret and the CA; to revoke only its use as a client certificate, add --force".to_owned(),
            ));
        }

        let request = RevokeCertificateRequest {
            id: id.to_string(),
            comment: comment(file.as_ref(), self.comment),
            force: self.force,
        };
        let client = self.look.connection.client();
        let pending = client.revoke_certificate(request).await?.pending;

        warn_pending_nodes(&pending);
        let object = json!({ "id": id, "pending": pending });
        self.look.form.done(output, &format!("revoked certificate {id}"), &object)
    }
}

#[derive(clap::Args)]
pub(crate) struct Reinstate {
    /// Certificate file, or the id from `kvstore cert rules`
    certificate: String,
    #[command(flatten)]
    look: InspectArgs,
}

impl Reinstate {
    async fn run(self, output: &mut Output) -> Result<()> {
        let (id, _) = resolve(&self.certificate)?;

        let request = ReinstateCertificateRequest { id: id.to_string() };
        let client = self.look.connection.client();
        let response = client.reinstate_certificate(request).await?;
        if !response.reinstated {
            return Err(Error::Failed(format!(
                "certificate {id} is not revoked, so nothing was changed; see `kvstore cert rules`"
            )));
        }

        warn_pending_nodes(&response.pending);
        let object = json!({ "id": id, "pending": response.pending });
        self.look.form.done(output, &format!("reinstated certificate {id}"), &object)
    }
}

#[derive(clap::Args)]
pub(crate) struct Allow {
    /// Certificate file, or the id from `kvstore cert show` or the audit log
    #[arg(required_unless_present = "all")]
    certificate: Option<String>,
    /// The user whose cutoff rejects the certificate
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Remove the cutoff. The user's old certificates become valid again, so revoke them first
    #[arg(long, conflicts_with = "certificate")]
    all: bool,
    #[command(flatten)]
    look: InspectArgs,
}

impl Allow {
    async fn run(self, output: &mut Output) -> Result<()> {
        let id = self.certificate.as_deref().map(resolve).transpose()?.map(|(id, _)| id);
        let user = &self.user;

        let mut request = AllowCertificatesRequest::default();
        request.user.clone_from(user);
        request.id = id.map_or_default(String::from);
        request.all = self.all;
        let client = self.look.connection.client();
        let pending = client.allow_certificates(request).await?.pending;

        warn_pending_nodes(&pending);
        let text = match id {
            Some(id) => format!("certificate {id} is exempt from the cutoff of user {user}"),
            None => format!("allowed all certificates of user {user} that are not revoked"),
        };
        self.look.form.done(output, &text, &json!({ "user": user, "id": id, "pending": pending }))
    }
}

async fn list(look: &InspectArgs, output: &mut Output) -> Result<()> {
    let request = ListCertificateRulesRequest::default();
    let rules = look.connection.client().list_certificate_rules(request).await?;

    let mut objects = Vec::new();
    for revoked in rules.revoked {
        let changed = revoked.changed.unwrap_or_default();
        objects.push(json!({
            "rule": "revoked",
            "id": revoked.id,
            "time": time(changed.at_ms),
            "by": changed.by,
            "comment": revoked.comment,
        }));
    }
    for cutoff in rules.cutoffs {
        let user = &cutoff.user;
        objects.push(json!({ "rule": "cutoff", "user": user, "time": time(cutoff.cutoff_ms) }));
        for id in &cutoff.allowed {
            objects.push(json!({ "rule": "allowed", "id": id, "user": user }));
        }
    }
    if look.form.is_json() {
        return objects.iter().try_for_each(|object| output.json(object));
    }

    let fields = ["rule", "id", "user", "time", "by", "comment"];
    let mut rows = vec![fields.map(str::to_uppercase).to_vec()];
    for object in &objects {
        let cell =
            |field: &str| visible(object[field].as_str().unwrap_or_default(), false).into_owned();
        rows.push(fields.map(cell).to_vec());
    }
    output.table(&rows)
}

/// Returns the id for an argument, and the certificate if the argument is a file.
fn resolve(argument: &str) -> Result<(CertificateId, Option<FileCertificate>)> {
    let path = Path::new(argument);
    match argument.trim().parse() {
        Ok(id) => return Ok((id, None)),
        Err(why) if matches!(path.try_exists(), Ok(false)) => {
            return Err(Error::Failed(format!("the argument is neither a file nor an id; {why}")));
        }
        Err(_) => {}
    }

    let mut clients = file::read(path)?.into_iter().filter_map(|it| Some((it.id?, Some(it))));
    let why = match (clients.next(), clients.next()) {
        (Some(only), None) => return Ok(only),
        (Some(_), Some(_)) => "has several certificates; pass an id from `kvstore cert show FILE`",
        (None, _) => "has only CA certificates; to distrust a CA, remove it from the nodes' ca.crt",
    };
    Err(file_error(path, why))
}

/// Returns the comment of a revocation. It starts with the common name, by which an etcd snapshot
/// finds the affected user.
fn comment(file: Option<&FileCertificate>, note: Option<String>) -> String {
    let Some(file) = file else { return note.unwrap_or_default() };
    let name = file.common_name.clone().unwrap_or_else(|| file.label());
    match note {
        Some(note) => format!("{name}, {note}"),
        None => name[..name.floor_char_boundary(COMMENT_BYTES_MAX)].to_owned(),
    }
}
