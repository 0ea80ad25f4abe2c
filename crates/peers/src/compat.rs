//! Deprecated aliases for public items that were renamed after a release, so that programs written
//! against that release keep compiling. Each public module re-exports its aliases from here.
//!
//! Enums, traits and tuple structs are re-exported under their old names, because a type alias would
//! not cover their variants, implementations and constructors. rustc cannot warn about those uses.

pub(crate) mod root {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `JoinInfo`")]
    pub type About = crate::JoinInfo;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `AdmissionHandler`")]
    pub use crate::AdmissionHandler as Admits;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `AdmissionResult`")]
    pub type Admitted = crate::AdmissionResult;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `TransferStatus`")]
    pub type Copied = crate::TransferStatus;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PeerTransport`")]
    pub type GrpcTransport = crate::PeerTransport;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `JoinResult`")]
    pub type Joined = crate::JoinResult;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `LocalPeer`")]
    pub type Local = crate::LocalPeer;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PeerRejection`")]
    pub type Refusal = crate::PeerRejection;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `TlsInfo`")]
    pub type Secured = crate::TlsInfo;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `SentBytes`")]
    pub type Sent = crate::SentBytes;
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `PeerIdentity`")]
    pub type Who = crate::PeerIdentity;
}

pub(crate) mod transport {
    #[doc(hidden)]
    #[deprecated(since = "0.3.0", note = "renamed to `RequestHandler`")]
    pub use crate::transport::RequestHandler as Answers;
}
