//! The log macros of the internal crates: those of `tracing`, with stable targets.
//!
//! A target is a module's path by default, but users select log levels and search logs by released
//! names. For example, these macros log `kvstore_internal_db::raft` as `kvstore::raft`, and
//! `kvstore_internal_peers::link` as `kvstore_peers::link`. The target is computed at compile time.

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
        const PARTS: [&[u8]; 2] = $crate::released_parts($path);
        const BYTES: [u8; PARTS[0].len() + PARTS[1].len()] = $crate::concatenate(PARTS);
        const { $crate::as_text(&BYTES) }
    }};
}

/// The start of an internal module's path, and its replacement in a target. The first match applies.
const RELEASED_NAMES: [(&str, &str); 7] = [
    ("kvstore_internal_api", "kvstore::api"),
    ("kvstore_internal_backup", "kvstore::backup"),
    ("kvstore_internal_cli", "kvstore"),
    ("kvstore_internal_connections", "kvstore::server"),
    ("kvstore_internal_db", "kvstore"),
    ("kvstore_internal_server", "kvstore"),
    ("kvstore_internal", "kvstore"),
];

/// Returns the two parts of an internal module's target: the released name, and the rest of `path`.
pub const fn released_parts(path: &str) -> [&[u8]; 2] {
    let mut names = RELEASED_NAMES.as_slice();
    while let [(internal, released), later @ ..] = names {
        // Unlike `==`, this comparison is available in a constant.
        if let Some((start, rest)) = path.split_at_checked(internal.len())
            && start.eq_ignore_ascii_case(internal)
        {
            return [released.as_bytes(), rest.as_bytes()];
        }
        names = later;
    }
    panic!("only the internal crates may use these macros")
}

/// Concatenates two parts whose total length is `LENGTH`.
pub const fn concatenate<const LENGTH: usize>([first, second]: [&[u8]; 2]) -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    let (start, end) = bytes.split_at_mut(first.len());
    start.copy_from_slice(first);
    end.copy_from_slice(second);
    bytes
}

/// Converts the result of [`concatenate`] to text.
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
        assert_eq!(target!("kvstore_internal_api::kv"), "kvstore::api::kv");
        assert_eq!(target!("kvstore_internal_backup"), "kvstore::backup");
        assert_eq!(target!("kvstore_internal_connections::tls"), "kvstore::server::tls");
        assert_eq!(target!("kvstore_internal_cli::cli::dev"), "kvstore::cli::dev");
        assert_eq!(target!("kvstore_internal_core::telemetry"), "kvstore_core::telemetry");
        assert_eq!(target!("kvstore_internal_peers"), "kvstore_peers");
    }
}
