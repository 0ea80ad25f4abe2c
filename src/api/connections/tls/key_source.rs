//! Selects the source of the JWT issuer's public keys, and loads them from `jwks.json`.

use kvstore_config::{Config, Jwt};
use kvstore_core::access::{Access, Issuer, IssuerKeys};
use kvstore_net::tls::{ISSUER_KEYS, NodeFiles, without_byte_order_marks};

use super::jwks::JwksUrl;

/// Where the JWT issuer's public keys come from.
#[derive(Clone)]
pub(super) enum KeySource {
    /// No issuer is configured.
    Disabled,
    File(Issuer),
    Url(Issuer, Box<JwksUrl>),
}

impl KeySource {
    pub(super) fn new(config: &Config) -> Result<Self, String> {
        let Jwt { issuer: name, audience, roles_claim } = config.security.jwt.clone();
        if name.is_empty() {
            return Ok(Self::Disabled);
        }

        let issuer = Issuer { name, audience, roles_claim };
        if config.security.jwks_url.is_empty() {
            return Ok(Self::File(issuer));
        }

        let url = JwksUrl::parse(&config.security.jwks_url)
            .map_err(|why| format!("kvstore.security.jwt.jwks-url: {why}"))?;
        Ok(Self::Url(issuer, Box::new(url)))
    }

    /// True if the keys are fetched over a connection that may carry `jwks-token`.
    pub(super) fn is_https(&self) -> bool {
        matches!(self, Self::Url(_, url) if url.is_secure())
    }

    /// Parses `jwks.json`, or returns `None` if the keys do not come from that file. A missing or
    /// empty file has no keys, so it revokes all JWTs.
    pub(super) fn read(&self, files: &NodeFiles) -> Result<Option<IssuerKeys>, String> {
        let Self::File(issuer) = self else { return Ok(None) };
        let text = without_byte_order_marks(files.issuer_keys().unwrap_or_default())?;
        let keys = Some(text.trim_ascii()).filter(|keys| !keys.is_empty());
        IssuerKeys::parse(issuer.clone(), keys.unwrap_or(br#"{"keys": []}"#)).map(Some)
    }

    /// Checks `jwks.json` at startup, when a missing file is most likely a configuration mistake.
    pub(super) fn check(&self, files: &NodeFiles) -> Result<(), String> {
        match (self, files.issuer_keys()) {
            (Self::File(_), None) => {
                let why = "is missing; kvstore.security.jwt.issuer needs the issuer's public keys there, or kvstore.security.jwt.jwks-url";
                return Err(why.to_owned());
            }
            (Self::Url(..), Some(_)) => {
                tracing::warn!(
                    "{ISSUER_KEYS} is not used, because kvstore.security.jwt.jwks-url is set"
                );
            }
            _ => {}
        }
        self.read(files).map(drop)
    }

    /// Supplies `access` with the keys in `jwks.json`, if that file is the source.
    pub(super) fn install(&self, files: &NodeFiles, access: &Access) {
        // Errors cannot occur here, because the files are validated before they are used.
        let Ok(Some(keys)) = self.read(files) else { return };
        if keys.is_empty() {
            tracing::warn!("{ISSUER_KEYS} has no supported signing key, so all JWTs are rejected");
        }
        access.trust_issuer(keys);
    }
}
