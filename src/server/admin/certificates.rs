//! The gRPC handlers that revoke and allow single client certificates.

use kvstore_core::error::Result;
use kvstore_net::proto::admin::{
    AllowCertificatesRequest, AllowCertificatesResponse, ReinstateCertificateRequest,
    ReinstateCertificateResponse, RevokeCertificateRequest, RevokeCertificateResponse,
};

use super::handlers::Handler;

impl Handler<'_> {
    pub(super) async fn revoke_certificate(
        &self,
        request: RevokeCertificateRequest,
    ) -> Result<RevokeCertificateResponse> {
        self.admin.api.revoke_certificate(request, &self.caller).await
    }

    pub(super) async fn reinstate_certificate(
        &self,
        request: ReinstateCertificateRequest,
    ) -> Result<ReinstateCertificateResponse> {
        self.admin.api.reinstate_certificate(request, &self.caller).await
    }

    pub(super) async fn allow_certificates(
        &self,
        request: AllowCertificatesRequest,
    ) -> Result<AllowCertificatesResponse> {
        self.admin.api.allow_certificates(request, &self.caller).await
    }
}
