//! The RPCs that revoke and allow single client certificates, shared by gRPC and REST.

use kvstore_core::access::{
    COMMENT_BYTES_MAX, Caller, CertificateId, ChangeRecord, Permission, Revocation,
};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::admin::{
    AllowCertificatesRequest, AllowCertificatesResponse, CertificateCutoff, Change,
    ListCertificateRulesResponse, ReinstateCertificateRequest, ReinstateCertificateResponse,
    RevokeCertificateRequest, RevokeCertificateResponse, RevokedCertificate,
};
use kvstore_net::tls::{SignedContent, facts};
use kvstore_storage::util::time::Timestamp;
use rustls::pki_types::CertificateDer;

use super::cluster::UserMutation;
use crate::Api;

/// Returns the id of `certificate`.
///
/// # Errors
///
/// Returns a message if the certificate is malformed.
pub fn certificate_id(certificate: &CertificateDer<'_>) -> Result<CertificateId, String> {
    Ok(CertificateId::new(&SignedContent::of(certificate)?.bytes, facts(certificate)?.ends))
}

impl Api {
    pub async fn revoke_certificate(
        &self,
        request: RevokeCertificateRequest,
        caller: &Caller,
    ) -> Result<RevokeCertificateResponse> {
        let revoke = |changed| -> Result<UserMutation> {
            let id = parse_id(&request.id)?;
            check_comment(&request.comment)?;
            if caller.certificate_id() == Some(id) && !request.force {
                let message = "this request was sent with the certificate that it revokes; use another credential, or --force to proceed";
                return Err(Error::new(Reason::FailedPrecondition, message));
            }

            let revocation = Revocation { comment: request.comment.clone(), changed };
            Ok(Box::new(move |document| {
                document.revoke_certificate(id, revocation.clone()).map(|()| true)
            }))
        };
        let result = self.change_users(caller, audit_target(&request.id), revoke).await?;

        let response = RevokeCertificateResponse { pending: result.pending };
        Ok(response)
    }

    pub async fn reinstate_certificate(
        &self,
        request: ReinstateCertificateRequest,
        caller: &Caller,
    ) -> Result<ReinstateCertificateResponse> {
        let reinstate = |_| -> Result<UserMutation> {
            let id = parse_id(&request.id)?;
            Ok(Box::new(move |document| Ok(document.reinstate_certificate(id))))
        };
        let result = self.change_users(caller, audit_target(&request.id), reinstate).await?;

        let response =
            ReinstateCertificateResponse { reinstated: result.done, pending: result.pending };
        Ok(response)
    }

    pub async fn allow_certificates(
        &self,
        request: AllowCertificatesRequest,
        caller: &Caller,
    ) -> Result<AllowCertificatesResponse> {
        let allow = |changed: ChangeRecord| -> Result<UserMutation> {
            if request.all != request.id.is_empty() {
                return Err(invalid("id", "exactly one of id and all must be set"));
            }

            let user = request.user.clone();
            if request.all {
                return Ok(Box::new(move |document| {
                    document.remove_cutoff(&user, changed.clone()).map(|()| true)
                }));
            }

            let id = parse_id(&request.id)?;
            let now = Timestamp::from_millis(changed.at);
            Ok(Box::new(move |document| document.allow_certificate(&user, id, now).map(|()| true)))
        };
        let result = self.change_users(caller, &request.user, allow).await?;

        let response = AllowCertificatesResponse { pending: result.pending };
        Ok(response)
    }

    pub(crate) fn certificate_rules(
        &self,
        caller: &Caller,
    ) -> Result<ListCertificateRulesResponse> {
        self.authorize(caller, Permission::Admin).map(drop)?;
        self.list_certificate_rules()
    }

    /// Like [`Self::certificate_rules`], for a call that is already authorized.
    pub fn list_certificate_rules(&self) -> Result<ListCertificateRulesResponse> {
        let document = self.0.cluster.users()?;
        let rules = document.certificate_rules();
        let mut response = ListCertificateRulesResponse::default();

        for (id, Revocation { comment, changed }) in &rules.revoked {
            let mut revoked = RevokedCertificate { id: id.to_string(), ..Default::default() };
            revoked.comment.clone_from(comment);
            revoked.changed = Some(Change { by: changed.by.clone(), at_ms: changed.at });
            response.revoked.push(revoked);
        }

        let users = document.users.iter().filter(|(_, user)| user.certificates_made_after > 0);
        for (name, user) in users {
            let allowed = rules.allowed.iter().filter(|(id, exemption)| {
                exemption.user == *name && !rules.revoked.contains_key(id)
            });

            let mut cutoff = CertificateCutoff::default();
            cutoff.user.clone_from(name);
            cutoff.cutoff_ms = user.certificates_made_after;
            cutoff.allowed = allowed.map(|(id, _)| id.to_string()).collect();
            response.cutoffs.push(cutoff);
        }
        Ok(response)
    }
}

fn parse_id(text: &str) -> Result<CertificateId> {
    text.parse().map_err(|why| invalid("id", why))
}

/// Keeps any text other than an id out of the audit log, because it may be a secret.
fn audit_target(id: &str) -> &str {
    if parse_id(id).is_ok() { id } else { "(not a certificate id)" }
}

fn check_comment(comment: &str) -> Result<()> {
    let bytes = comment.len();
    if bytes <= COMMENT_BYTES_MAX {
        return Ok(());
    }

    let message = format!("the comment has {bytes} bytes; at most {COMMENT_BYTES_MAX} are allowed");
    Err(invalid("comment", &message))
}

fn invalid(field: &str, message: &str) -> Error {
    Error::new(Reason::InvalidRequest, message).with("field", field)
}
