//! TLS and credentials from a security directory, which `kvstore cert create` creates.
//!
//! | File | Purpose |
//! |---|---|
//! | `ca.crt` | CAs trusted for nodes; the system CAs if absent |
//! | `token` | A bearer token |
//! | `cluster-secret` | Authenticates as the operator if there is no token |
//! | `tls.crt`, `tls.key` | The user's certificate and key, used if there is no other credential |
//! | `present-certificate` | If it exists, the certificate also accompanies another credential |
//!
//! Error messages never include any part of a key, secret or token.

// The hidden modules are shared with the server, and are not part of this crate's stable API.
#[doc(hidden)]
pub mod caller;
#[doc(hidden)]
pub mod dial;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod secrets;
mod source;
mod validity;

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs};

#[doc(inline)]
pub use self::caller::CallerSecurity;
#[doc(inline)]
pub use self::files::SecurityDirError;
pub(crate) use self::source::SecuritySource;

/// Returns the crypto provider for all connections. It is chosen explicitly because rustls has no
/// default when a build includes two providers.
#[doc(hidden)]
pub fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> =
        LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));
    &PROVIDER
}
