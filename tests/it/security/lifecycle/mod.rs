//! The life of a certificate: its expiry, revocation lists, and the fitness of its issuer.

mod expiry;
mod file_states;
mod issuer_token;
mod issuers;
mod migration;
mod peers;
mod pki;
mod required;
mod revocation;
mod site;
