//! Encodings and entry points that exist only for earlier releases.

pub(crate) mod hello;
mod service;
