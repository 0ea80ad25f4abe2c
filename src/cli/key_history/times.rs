//! The times and periods of the history commands.

use kvstore_backup::points::RestoreTime;
use kvstore_storage::util::time::{Clock as _, SystemClock};
use kvstore_tools::args::ttl;

use crate::backup::points::restore_time;

const EXPECTED: &str = "a time with a zone, such as 2026-12-28T09:41:00Z, or '5m ago'";

/// Parses a time like `backup restore --at`, and returns milliseconds since 1970.
pub(crate) fn point_in_time(text: &str) -> Result<u64, String> {
    match restore_time(text) {
        Ok(RestoreTime::At(time_ms)) => Ok(time_ms),
        Ok(RestoreTime::Latest) | Err(_) => Err(format!("expected {EXPECTED}")),
    }
}

/// Parses a recent period or its start, and returns the start in milliseconds since 1970.
pub(super) fn since(text: &str) -> Result<u64, String> {
    if let Ok(seconds) = ttl(text) {
        return Ok(SystemClock.now().as_millis().saturating_sub(u64::from(seconds) * 1_000));
    }
    point_in_time(text)
        .map_err(|_| format!("expected a period such as 15m, 1h or 7d, or {EXPECTED}"))
}

/// Formats a period exactly, in a form that `--keep` and `--ttl` accept.
pub(crate) fn period(seconds: u32) -> String {
    let mut units = [("d", 86_400), ("h", 3_600), ("m", 60)].into_iter();
    let (name, unit) = units.find(|(_, unit)| seconds.is_multiple_of(*unit)).unwrap_or(("s", 1));
    format!("{}{name}", seconds / unit)
}

/// Formats a TTL in seconds, where 0 means that the key does not expire.
pub(super) fn lifetime(ttl: u32) -> String {
    if ttl == 0 { "permanent".to_owned() } else { format!("ttl {}", period(ttl)) }
}
