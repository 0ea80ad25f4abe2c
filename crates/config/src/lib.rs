//! The configuration of kvstore, compatible with Spring Boot.

pub use kvstore_internal_config::*;
