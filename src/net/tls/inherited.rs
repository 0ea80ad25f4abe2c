//! What a node remembers of its previous security files, so that losing a file never widens access.
//!
//! A missing or truncated file often passes validation: no `ca.crl` revokes nothing, no `jwks-ca.crt`
//! selects the system's CAs, and half a secret is a shorter secret. Each load of the directory is
//! therefore compared with the previous one. The node saves this state, without its secrets, so that
//! the comparison also works after a restart.

use prost::Message;

use super::crl::{RevocationList, SavedList};
use super::secrets::weakness;
use super::{Files, NodeFiles, NodeRequirements, SecurityDirError};

/// The state that one load of the security directory passes to the next.
#[derive(Default)]
pub struct InheritedSecurity {
    /// The accepted secrets. They are not saved.
    pub(super) secrets: Vec<String>,
    pub(super) has_strong_secret: bool,
    /// True if `jwks-ca.crt` existed.
    pub has_issuer_ca: bool,
    pub(super) lists: Vec<RevocationList>,
}

/// The stored form of [`InheritedSecurity`], in protobuf. Its tags never change.
#[derive(Message)]
struct Saved {
    #[prost(bool, tag = "1")]
    has_strong_secret: bool,
    #[prost(bool, tag = "2")]
    has_issuer_ca: bool,
    #[prost(message, repeated, tag = "3")]
    lists: Vec<SavedList>,
}

impl InheritedSecurity {
    /// Returns the state of the files in use.
    pub fn of(files: &NodeFiles) -> Self {
        Self {
            secrets: files.secrets().to_vec(),
            has_strong_secret: weakness(&files.secrets()[0]).is_none(),
            has_issuer_ca: files.issuer_authorities.is_some(),
            lists: files.trust.lists.clone(),
        }
    }

    /// Like [`NodeFiles::check`], but keeps the revocations that `files` lack, and rejects a secret
    /// that seems to be truncated.
    pub fn check(
        &self,
        files: &Files,
        expected: &NodeRequirements,
    ) -> Result<NodeFiles, SecurityDirError> {
        NodeFiles::check_after(files, expected, self)
    }

    /// Encodes the state for the data directory.
    pub fn encode(&self) -> Vec<u8> {
        let Self { has_strong_secret, has_issuer_ca, .. } = *self;
        let lists = self.lists.iter().map(RevocationList::to_saved).collect();
        Saved { has_strong_secret, has_issuer_ca, lists }.encode_to_vec()
    }

    /// Decodes the result of [`Self::encode`]. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let Saved { has_strong_secret, has_issuer_ca, lists } = Saved::decode(bytes).ok()?;
        let lists = lists.iter().map(RevocationList::from_saved).collect::<Option<_>>()?;
        Some(Self { secrets: Vec::new(), has_strong_secret, has_issuer_ca, lists })
    }
}
