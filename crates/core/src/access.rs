//! Authentication and role-based access control.

pub use kvstore_internal_core::access::{
    ADMIN, ANONYMOUS, Access, CallPermit, Caller, Certificate, ChangeRecord, Connection,
    DOCUMENT_BYTES_MAX, Document, Grant, Issuer, IssuerKeys, KEY_HASH, Keys, LastToken, OBSERVER,
    OPERATOR, PROOF, Permission, Protected, READER, Rights, Role, Secrets, TOKEN, Token, TokenHash,
    User, UserChange, allow, hash_of_key, is_built_in, make_proof, make_token,
};
#[doc(hidden)]
pub use kvstore_internal_core::access::{Freshness, principal_name};

pub use crate::compat::access::*;
