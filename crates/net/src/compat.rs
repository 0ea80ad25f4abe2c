//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod net {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ChannelClosed`")]
    pub type Over = crate::net::ChannelClosed;
}

pub(crate) mod net_tls {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `ClientConnection`")]
    pub type Connected = crate::net::tls::ClientConnection;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `NodeRequirements`")]
    pub type Expected = crate::net::tls::NodeRequirements;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `CertificateInfo`")]
    pub type Facts = crate::net::tls::CertificateInfo;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `IssuedCertificate`")]
    pub type Issued = crate::net::tls::IssuedCertificate;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `SecurityDirError`")]
    pub type Unfit = crate::net::tls::SecurityDirError;
}
