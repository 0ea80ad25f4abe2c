//! The log macros of the internal crates: those of `tracing`, with stable targets.
//!
//! A target is a module's path by default, but users select log levels and search logs by released
//! names. For example, these macros log `kvstore_internal_db::raft` as `kvstore::raft`, and
//! `kvstore_internal_peers::link` as `kvstore_peers::link`. The target is computed at compile time.
//!
//! This crate is internal and has no stable API. Use the `tracing` crate instead.

#[doc(hidden)]
pub use tracing;

/// Logs an event at the level `ERROR`.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => { $crate::tracing::error!(target: $crate::target!(module_path!()), $($event)+) };
}

/// Logs an event at the level `WARN`.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => { $crate::tracing::warn!(target: $crate::target!(module_path!()), $($event)+) };
}

/// Logs an event at the level `INFO`.
#[macro_export]
macro_rules! info {
    ($($event:tt)+) => { $crate::tracing::info!(target: $crate::target!(module_path!()), $($event)+) };
}

/// Logs an event at the level `DEBUG`.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => { $crate::tracing::debug!(target: $crate::target!(module_path!()), $($event)+) };
}

/// Expands to the released name of an internal module's path.
#[macro_export]
macro_rules! target {
    ($path:expr) => {{
        const SUFFIX: &[u8] = $crate::released_suffix($path);
        const BYTES: [u8; $crate::PREFIX.len() + SUFFIX.len()] = $crate::with_prefix(SUFFIX);
        const { $crate::as_text(&BYTES) }
    }};
}

/// The start of every target.
pub const PREFIX: &[u8] = b"kvstore";

/// Returns the part of an internal module's path that follows [`PREFIX`] in its target.
pub const fn released_suffix(path: &str) -> &[u8] {
    let (_, suffix) = path.as_bytes().split_at("kvstore_internal".len());
    match suffix {
        // These three crates are released as the `kvstore` crate.
        [b'_', b'd', b'b', modules @ ..]
        | [b'_', b's', b'e', b'r', b'v', b'e', b'r', modules @ ..]
        | [b'_', b'c', b'l', b'i', modules @ ..] => modules,
        _ => suffix,
    }
}

/// Concatenates [`PREFIX`] and `suffix`.
pub const fn with_prefix<const LENGTH: usize>(suffix: &[u8]) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    let (start, end) = bytes.split_at_mut(PREFIX.len());
    start.copy_from_slice(PREFIX);
    end.copy_from_slice(suffix);
    bytes
}

/// Converts the result of [`with_prefix`] to text.
pub const fn as_text(bytes: &[u8]) -> &str {
    let Ok(text) = str::from_utf8(bytes) else { panic!("a module path is UTF-8") };
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn targets_are_the_released_module_paths() {
        assert_eq!(target!("kvstore_internal_db::raft::log"), "kvstore::raft::log");
        assert_eq!(target!("kvstore_internal_server::server"), "kvstore::server");
        assert_eq!(target!("kvstore_internal_cli::cli::dev"), "kvstore::cli::dev");
        assert_eq!(target!("kvstore_internal_core::telemetry"), "kvstore_core::telemetry");
        assert_eq!(target!("kvstore_internal_peers"), "kvstore_peers");
    }
}
