//! Authentication, authorization and TLS.

mod access;
mod browsers;
mod file_modes;
mod identities;
mod lifecycle;
mod tls;
